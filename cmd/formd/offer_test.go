package main

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// A node never offers more disk space than exists, whatever is configured.
func TestOfferedDiskIsReal(t *testing.T) {
	const gib = 1 << 30
	for _, tc := range []struct {
		name            string
		driver          string
		set, room, want uint64
	}{
		{"nothing is configured", fogvm.DriverQEMU, 0, 40 * gib, 40 * gib},
		{"less than the free space", fogvm.DriverQEMU, 10 * gib, 40 * gib, 10 * gib},
		{"more than the free space", fogvm.DriverQEMU, 100 * gib, 40 * gib, 40 * gib},
		{"the disk is full", fogvm.DriverQEMU, 100 * gib, 0, 0},
		{"fake VMs need no space", fogvm.DriverFake, 100 * gib, 40 * gib, 100 * gib},
		{"fake VMs on a full disk", fogvm.DriverFake, 100 * gib, 0, 0},
	} {
		if got := offeredDisk(config.Config{VMDriver: tc.driver, Disk: config.Size(tc.set)}, tc.room); got != tc.want {
			t.Errorf("%s: %d, want %d", tc.name, got, tc.want)
		}
	}
}

func TestOfferCountsCheckpointsAndDisksSetAside(t *testing.T) {
	const gib = 1 << 30
	for usage, want := range map[fogvm.DiskUsage]uint64{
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
	o := &diskOffer{cfg: config.Config{Data: t.TempDir(), VMDriver: fogvm.DriverQEMU}, isDiskWritable: func() bool { return writes }, log: slog.New(slog.DiscardHandler)}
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

// A node that cannot write its lease votes reports that everywhere and offers no disk meanwhile.
func TestUnwritableVotesAreReported(t *testing.T) {
	t.Parallel()
	p := newProc(t).start()
	dir := filepath.Join(p.dir, "data", "leases")
	told := func(writable float64, state, event string) error {
		if got := p.metrics()["formd_state_log_writable"]; got != writable {
			return fmt.Errorf("formd_state_log_writable is %v", got)
		}
		checks, err := p.local.Doctor(t.Context())
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(checks, func(c api.Check) bool { return c.Name == "votes" && c.State == "fail" }); (i >= 0) != (state == "fail") {
			return fmt.Errorf("doctor says %+v", checks)
		}
		var past []string
		if err := p.local.History(t.Context(), api.HistoryOptions{}, func(e history.PastEvent) error { past = append(past, e.Text); return nil }); err != nil {
			return err
		}
		if last := past[len(past)-1]; !strings.Contains(last, event) {
			return fmt.Errorf("history ends with %q", last)
		}
		nodes, err := p.local.Nodes(t.Context())
		if err != nil || len(nodes) != 1 || plan.Unwritable(nodes[0].Labels) != (writable == 0) || (nodes[0].Disk == 0) != (writable == 0) {
			return errors.Join(err, fmt.Errorf("nodes: %+v", nodes))
		}
		return nil
	}
	if err := os.Rename(dir, dir+".away"); err != nil {
		t.Fatal(err)
	}
	testwait.UntilNil(t, 2*time.Minute, "the node reports that it cannot write its votes", func() error { return told(0, "fail", "cannot write its lease votes") })
	if err := os.Rename(dir+".away", dir); err != nil {
		t.Fatal(err)
	}
	testwait.UntilNil(t, 2*time.Minute, "the node reports that it can write its votes again", func() error { return told(1, "ok", "can write its lease votes again") })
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
	writeFile(t, disk, make([]byte, written), 0o600)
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
	r, err := resourceOffer(c)
	if err != nil || r.CPUs != 2 || r.Memory != 1<<30 || r.Disk == 0 || r.Disk > 1<<50 {
		t.Errorf("offer: %+v, %v", r, err)
	}
}
