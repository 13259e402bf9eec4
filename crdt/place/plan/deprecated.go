package plan

// Deprecated: Use [World.WithIndex].
func (w World) Briefed(before World) World { return w.WithIndex(before) }

// Deprecated: Use [Input.Digest].
func (in *Input) Stamp() (s InputDigest, known bool) { return in.Digest() }
