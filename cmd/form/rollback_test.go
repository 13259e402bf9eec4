package main

import (
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
)

func TestLatestCheckpointsOfARelease(t *testing.T) {
	at := func(hour int) *time.Time {
		at := time.Date(2026, 1, 1, hour, 0, 0, 0, time.UTC)
		return &at
	}
	checkpoint := func(slot int, name, pack string, hour int) nodeDisk {
		return nodeDisk{Disk: api.Disk{Slot: slot, Name: name, Pack: pack, State: api.DiskCheckpoint, Since: at(hour)}}
	}
	all := []nodeDisk{
		checkpoint(0, "early", "v1", 1), checkpoint(0, "last", "v1", 3), checkpoint(0, "hour", "v1", 2), checkpoint(0, "later", "v2", 4),
		checkpoint(1, "other", "v1", 2), checkpoint(2, "unknown", "", 2), {Disk: api.Disk{Slot: 3, Pack: "v1", State: api.DiskAside, Since: at(9)}},
	}
	got := latestCheckpoints(all, "v1")
	if len(got) != 2 || got[0].Name != "last" || got[1].Name != "other" || len(latestCheckpoints(all, "")) != 0 {
		t.Errorf("%+v", got)
	}
}

// Going back N releases counts distinct packs, newest first, whichever replica had the disk.
func TestFormerDisks(t *testing.T) {
	disk := func(name, pack, state string, hour int) nodeDisk {
		at := time.Date(2026, 1, 1, hour, 0, 0, 0, time.UTC)
		return nodeDisk{Disk: api.Disk{Name: name, Pack: pack, State: state, Since: &at}}
	}
	all := []nodeDisk{
		disk("now", "v3", api.DiskInUse, 9),
		disk("one", "v1", api.DiskAside, 3), disk("two", "v2", api.DiskAside, 8), disk("two", "v2", api.DiskAside, 7),
		disk("hourly", "v2", api.DiskCheckpoint, 9), disk("small", "smaller", api.DiskCheckpoint, 9),
		disk("again", "v3", api.DiskAside, 8), disk("unknown", "", api.DiskAside, 8),
	}
	var got []string
	for _, d := range formerDisks(all, "v3") {
		got = append(got, d.Name)
	}
	if !slices.Equal(got, []string{"two", "one"}) {
		t.Errorf("the former disks are %v", got)
	}
}
