package place

import "cmp"

// ArchLabel names a processor architecture, as GOARCH does. A node sets it to its own. A spec requires it
// unless its pack is for DefaultArch, so older nodes, which lack the label, never claim another pack.
const ArchLabel = "formd.arch"

// DefaultArch is the architecture of a node or a spec without ArchLabel.
const DefaultArch = "amd64"

// ArchOf returns the architecture of a node or a spec with these labels.
func ArchOf(labels map[string]string) string { return cmp.Or(labels[ArchLabel], DefaultArch) }
