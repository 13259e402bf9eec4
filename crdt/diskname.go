package crdt

import (
	"strconv"
	"strings"
)

// NameDisk sets the disk that the replicas use; name is a DNS label. Older versions of form ignore
// the name and raise Recreate to get an empty disk, so the value also records the current Recreate.
// Call NameDisk after changing Recreate.
func (s *Spec) NameDisk(name string) {
	s.Disk = name + "." + strconv.FormatUint(s.Recreate, 10)
}

// DiskName returns the disk name that the owner signed, and how often Recreate was raised since.
// Both are zero if only older versions have signed the spec.
func (s *Spec) DiskName() (name string, recreated uint64) {
	name, count, counted := strings.Cut(s.Disk, ".")
	if at, err := strconv.ParseUint(count, 10, 64); counted && err == nil && s.Recreate > at {
		return name, s.Recreate - at
	}
	return name, 0
}

// isValidDiskName reports whether s is empty, or a DNS label with an optional dot and number.
func isValidDiskName(s string) bool {
	name, count, counted := strings.Cut(s, ".")
	if !counted {
		return s == "" || isLabel(s)
	}
	n, err := strconv.ParseUint(count, 10, 64)
	return isLabel(name) && err == nil && isValidCounter(n) && strconv.FormatUint(n, 10) == count
}
