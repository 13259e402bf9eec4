package appspec

import (
	"testing"
)

// A stored change may raise Recreate without changing the disk's name. DiskName counts these raises.
func TestDiskNameAndRecreate(t *testing.T) {
	var s Spec
	s.Recreate = 3
	s.NameDisk("data")
	if s.Disk != "data.3" || !isValidDiskName(s.Disk) {
		t.Fatalf("signed %q", s.Disk)
	}
	for _, tt := range []struct {
		disk      string
		recreate  uint64
		name      string
		recreated uint64
	}{
		{"data.3", 3, "data", 0},
		{"data.3", 5, "data", 2},
		{"data.3", 0, "data", 0},
		{"data", 7, "data", 0}, // signed without a number, the name alone counts
		{"", 7, "", 0},
	} {
		s.Disk, s.Recreate = tt.disk, tt.recreate
		if name, n := s.DiskName(); name != tt.name || n != tt.recreated {
			t.Errorf("%q with Recreate %d: %q, %d", tt.disk, tt.recreate, name, n)
		}
	}
}
