package guestwire

// DiskUse is the usage of a disk, as the guest reports it: the host never reads a guest's file
// system. Used is rounded up to 1 % of Bytes, so that not every write causes a report.
type DiskUse struct {
	Bytes uint64 `json:"bytes"` // total space for files
	Used  uint64 `json:"used"`
}

// NewDiskUse returns the usage of a file system, from its size and free space in bytes.
func NewDiskUse(size, free uint64) DiskUse {
	step := max(size/100, 1)
	used := size - min(free, size)
	return DiskUse{Bytes: size, Used: min(size, (used+step-1)/step*step)}
}

// sanitized returns d, or zero if the guest's numbers are impossible.
func (d DiskUse) sanitized() DiskUse {
	const most = 1 << 47 // bytes: more than a VM's disk has
	if d.Bytes > most || d.Used > d.Bytes {
		return DiskUse{}
	}
	return d
}
