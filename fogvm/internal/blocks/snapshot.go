package blocks

// Snapshot reads single blocks of a Stack, and tells which of them may differ from an earlier Stack.
type Snapshot struct {
	all, newer Stack
	hasEarlier bool
}

// Snapshot returns the content of s, which must not be empty, and takes over its files. The first
// newer files are those that the earlier Stack lacks; a negative number means that there is no such Stack.
func (s Stack) Snapshot(newer int) *Snapshot {
	return &Snapshot{all: s, newer: s[:max(newer, 0)], hasEarlier: newer >= 0}
}

// Size returns the size of the disk in bytes.
func (s *Snapshot) Size() int64 { return s.all.diskSize() }

// MayDiffer is false only if block i is the same as in the earlier Stack. It reads nothing.
func (s *Snapshot) MayDiffer(i int64) bool { return !s.hasEarlier || s.newer.fileWith(i) != nil }

// HasBlock is false only if block i is all zeros.
func (s *Snapshot) HasBlock(i int64) bool { return s.all.hasBlock(i) }

// ReadBlock fills p, which has Size bytes, with block i.
func (s *Snapshot) ReadBlock(i int64, p []byte) error { return s.all.readBlock(i, p) }

// Close closes the files.
func (s *Snapshot) Close() error { return s.all.Close() }
