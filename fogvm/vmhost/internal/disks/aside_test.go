package disks

import (
	"slices"
	"testing"
	"time"
)

// An owner who replaces a disk repeatedly cannot evict the disks of other VMs.
func TestNewestDiskOfEachVMIsEvictedLast(t *testing.T) {
	at := func(vm string, minute int) AsideDisk {
		return AsideDisk{VM: vm, Since: time.Unix(int64(minute)*60, 0)}
	}
	got := sortForEviction([]AsideDisk{at("db", 1), at("busy", 2), at("busy", 3), at("busy", 4), at("web", 5)})
	if want := []AsideDisk{at("busy", 2), at("busy", 3), at("db", 1), at("busy", 4), at("web", 5)}; !slices.Equal(got, want) {
		t.Errorf("disks are evicted in the wrong order: %v", got)
	}
}
