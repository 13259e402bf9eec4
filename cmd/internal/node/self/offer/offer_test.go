package offer

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/fogvm/vmhost"
)

// A node never offers more disk space than exists, whatever is configured.
func TestOfferedDiskIsReal(t *testing.T) {
	const gib = 1 << 30
	for _, tc := range []struct {
		name            string
		driver          string
		set, room, want uint64
	}{
		{"nothing is configured", vmhost.DriverQEMU, 0, 40 * gib, 40 * gib},
		{"less than the free space", vmhost.DriverQEMU, 10 * gib, 40 * gib, 10 * gib},
		{"more than the free space", vmhost.DriverQEMU, 100 * gib, 40 * gib, 40 * gib},
		{"the disk is full", vmhost.DriverQEMU, 100 * gib, 0, 0},
		{"fake VMs need no space", vmhost.DriverFake, 100 * gib, 40 * gib, 100 * gib},
		{"fake VMs on a full disk", vmhost.DriverFake, 100 * gib, 0, 0},
	} {
		if got := offeredDisk(config.Config{VMDriver: tc.driver, Disk: config.Size(tc.set)}, tc.room); got != tc.want {
			t.Errorf("%s: %d, want %d", tc.name, got, tc.want)
		}
	}
}

func TestOfferCountsCheckpointsAndDisksSetAside(t *testing.T) {
	const gib = 1 << 30
	for usage, want := range map[vmhost.DiskUsage]uint64{
		{}:                   90,
		{Retained: 20 * gib}: 72,
		{Retained: 20 * gib, Reclaimable: 30 * gib}: 45,
		{Reclaimable: 50 * gib, Promised: 60 * gib}: 60,
		{Retained: 50 * gib, Promised: 60 * gib}:    45,
		{Retained: 200 * gib, Reclaimable: gib}:     0,
	} {
		if got := usableRoom(100*gib, usage); got != want*gib {
			t.Errorf("%+v: %d GiB, want %d", usage, got/gib, want)
		}
	}
}

// The host keeps a tenth of the disk, or more of a small one.
func TestHostKeepsSomeDisk(t *testing.T) {
	const mib = 1 << 20
	for free, want := range map[uint64]uint64{0: 0, 64 * mib: 32 * mib, 2048 * mib: 1536 * mib, 10240 * mib: 9216 * mib} {
		if got := minusHostReserve(free); got != want {
			t.Errorf("minusHostReserve(%d) = %d, want %d", free, got, want)
		}
	}
}

// The offer follows the free space but ignores small changes. An unwritable disk offers nothing.
func TestOfferFollowsTheDisk(t *testing.T) {
	writes := true
	o := NewDisk(DiskConfig{Settings: config.Config{Data: t.TempDir(), VMDriver: vmhost.DriverQEMU}, IsWritable: func() bool { return writes }, Logger: slog.New(slog.DiscardHandler)})
	if !o.updateOffer() || o.bytes.Load() == 0 {
		t.Fatalf("offers %d bytes", o.bytes.Load())
	}
	first := o.bytes.Load()
	o.bytes.Store(first + first/100)
	if o.updateOffer() {
		t.Error("a change of 1 percent updated the offer")
	}
	o.bytes.Store(2 * first)
	if !o.updateOffer() || o.bytes.Load() > first+first/10 {
		t.Errorf("the offer is %d bytes, want it corrected to about %d", o.bytes.Load(), first)
	}
	writes = false
	if !o.updateOffer() || o.bytes.Load() != 0 {
		t.Errorf("the offer is %d bytes on an unwritable disk, want 0", o.bytes.Load())
	}
}

// Data that local VMs have written does not shrink the node's offer.
func TestOfferCountsOwnDisks(t *testing.T) {
	const written = 64 << 20
	c := config.Config{Data: t.TempDir(), CPUs: 2, Memory: 1 << 30}
	dir := filepath.Join(c.Data, "vms", "web-0")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	disk := filepath.Join(dir, "disk.raw")
	nodetest.WriteFile(t, disk, make([]byte, written), 0o600)
	if err := os.Truncate(disk, 1<<40); err != nil { // sparse: only what is written counts
		t.Fatal(err)
	}
	got, err := allocatedBytes(filepath.Join(c.Data, "vms"))
	if err != nil || got < written || got > written+1<<20 {
		t.Errorf("occupied: %d bytes, %v; want %d", got, err, written)
	}
	if got, err := allocatedBytes(filepath.Join(c.Data, "absent")); got != 0 || err != nil {
		t.Errorf("allocatedBytes of a missing folder = %d, %v; want 0", got, err)
	}
	r, err := Measure(c)
	if err != nil || r.CPUs != 2 || r.Memory != 1<<30 || r.Disk == 0 || r.Disk > 1<<50 {
		t.Errorf("offer: %+v, %v", r, err)
	}
}

func TestMemoryOfferLeavesWhatEachVMCosts(t *testing.T) {
	for _, c := range []struct {
		mib  uint64
		cpus int
		want uint64
	}{{200, 1, 0}, {950, 1, 598}, {1950, 2, 1310}, {8192, 4, 6144}, {65536, 16, 55296}} {
		if got := spareMemory(c.mib<<20, c.cpus) >> 20; got != c.want {
			t.Errorf("%+v: %d MiB", c, got)
		}
	}
}
