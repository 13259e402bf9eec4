package appspec

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
)

// VMID is the host-unique name of a replica's VM.
func VMID(instance string, slot int) string { return instance + "-" + strconv.Itoa(slot) }

// Incarnation returns the name of each replica's disk, as a DNS label. Normally this is the name in
// the spec. If Recreate was raised since that name was signed, a new name is
// derived from it. If the spec has no name, the name is derived from the pack and the disk size.
func Incarnation(s *Spec, pack string) string {
	name, recreated := s.DiskName()
	switch {
	case name == "":
		return diskName("%s\x00%d\x00%d", pack, s.DiskBytes, s.Recreate)
	case recreated > 0:
		return diskName("%s\x00%d", name, s.Recreate)
	}
	return name
}

func diskName(format string, args ...any) string {
	h := sha256.New()
	fmt.Fprintf(h, format, args...)
	return idEncoding.EncodeToString(h.Sum(nil)[:10])
}

// NameDisk sets the disk that the replicas use; name is a DNS label. Raising Recreate
// also asks for an empty disk, so the value records the current Recreate.
// Call NameDisk after changing Recreate.
func (s *Spec) NameDisk(name string) {
	s.Disk = name + "." + strconv.FormatUint(s.Recreate, 10)
}

// DiskName returns the disk name that the owner signed, and how often Recreate was raised since.
// Both are zero in a stored spec that has no name.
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
		return s == "" || stmt.IsLabel(s)
	}
	n, err := strconv.ParseUint(count, 10, 64)
	return stmt.IsLabel(name) && err == nil && IsValidCounter(n) && strconv.FormatUint(n, 10) == count
}
