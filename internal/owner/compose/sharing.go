package compose

// sharesData reports whether two mounts of different services must show the same writes. It looks
// only at paths, never into a folder.
func (t *translator) sharesData(a, b sourceMount) bool {
	outer, inner := a, b
	if len(a.source) > len(b.source) {
		outer, inner = b, a
	}
	switch {
	case !isWithin(inner.source, outer.source) || a.local && a.readOnly && b.readOnly:
		return false
	case inner.source == outer.source || !a.local:
		return true
	}
	// A mount of the whole project brings its sources, and does not aim at the data of other services.
	return !isWithin(t.resolveName("./"), outer.source) && !(inner.file && inner.readOnly)
}
