package rollback

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// If a release's latest disk is on another node, a rollback must not silently use an older one.
func TestRollbackToADiskThatIsElsewhere(t *testing.T) {
	t.Parallel()
	c := clienttest.NewNode(t).Dial()
	here, there := stmt.Key{1}, stmt.Key{2}
	disk := func(node stmt.Key, slot int, since int64) client.NodeDisk {
		at := time.Unix(since, 0)
		return client.NodeDisk{Node: node, Name: "x", State: api.DiskAside, Slot: slot, Since: &at, Pack: clienttest.SomePack}
	}
	one := api.Instance{Name: "web", Replicas: []api.Replica{{Node: here}}}
	one.Desired.Replicas = 1
	two := api.Instance{Name: "web", Replicas: []api.Replica{{Node: here}, {Node: there, Slot: 1}}}
	two.Desired.Replicas = 2
	for _, tt := range []struct {
		name   string
		i      api.Instance
		latest client.NodeDisk
		older  []client.NodeDisk
		hint   string // "" if the rollback succeeds
	}{
		{"the latest disk is on the replica's node", one, disk(here, 0, 9), nil, ""},
		{"the latest disk is on another node", one, disk(there, 0, 9), nil, "form update web " + clienttest.SomePack + " --new-disk"},
		{"only an older disk is on the replica's node", one, disk(there, 0, 9), []client.NodeDisk{disk(here, 0, 5)}, "form disk restore web x"},
		{"another replica has a disk on its own node", two, disk(there, 0, 9), []client.NodeDisk{disk(there, 1, 8)}, ""},
	} {
		err := checkDiskUsable(t.Context(), c, tt.i, tt.latest, append(tt.older, tt.latest))
		if tt.hint == "" {
			if err != nil {
				t.Errorf("%s: %v", tt.name, err)
			}
			continue
		}
		var told *usererr.Error
		if !errors.As(err, &told) || !strings.Contains(advice.Join(told.Hints, "\n").String(), tt.hint) {
			t.Errorf("%s: %v, %+v", tt.name, err, told)
		}
	}
}

func TestLatestCheckpointsOfARelease(t *testing.T) {
	t.Parallel()
	at := func(hour int) *time.Time {
		at := time.Date(2026, 1, 1, hour, 0, 0, 0, time.UTC)
		return &at
	}
	checkpoint := func(slot int, name, pack string, hour int) client.NodeDisk {
		return client.NodeDisk{Slot: slot, Name: name, Pack: pack, State: api.DiskCheckpoint, Since: at(hour)}
	}
	all := []client.NodeDisk{
		checkpoint(0, "early", "v1", 1), checkpoint(0, "last", "v1", 3), checkpoint(0, "hour", "v1", 2), checkpoint(0, "later", "v2", 4),
		checkpoint(0, "before-20260101-060000", "v1", 6), checkpoint(0, "before-restore-20260101-070000", "v1", 7),
		checkpoint(0, "before-takeover-20260101-050000", "v1", 5), checkpoint(1, "before-sale", "v1", 2), checkpoint(2, "unknown", "", 2), {Slot: 3, Pack: "v1", State: api.DiskAside, Since: at(9)},
	}
	got := latestCheckpoints(all, "v1")
	if len(got) != 2 || got[0].Name != "last" || got[1].Name != "before-sale" || len(latestCheckpoints(all, "")) != 0 {
		t.Errorf("%+v", got)
	}
}

// Going back N releases counts distinct packs, newest first, whichever replica had the disk.
func TestFormerDisks(t *testing.T) {
	t.Parallel()
	disk := func(name, pack, state string, hour int) client.NodeDisk {
		at := time.Date(2026, 1, 1, hour, 0, 0, 0, time.UTC)
		return client.NodeDisk{Name: name, Pack: pack, State: state, Since: &at}
	}
	all := []client.NodeDisk{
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
		t.Errorf("formerDisks = %v, want [two one]", got)
	}
	all[2].Undone, all[3].Undone = true, true
	if left := formerReleases(t.Context(), nil, all, "v3"); len(left) != 1 || left[0].Name != "one" {
		t.Errorf("a rollback would return to a release that was undone: %+v", left)
	}
}

func TestAMissingDiskMayBeOnAFormerHostThatIsSilent(t *testing.T) {
	for name, tt := range map[string]struct {
		wasHost, isDead bool
		exit            int
	}{
		"a dead former host":          {true, true, api.ExitUnreachable},
		"one that has only just died": {true, false, api.ExitUnreachable},
		"another dead node":           {false, true, api.ExitNotFound},
		"another silent node":         {false, false, api.ExitNotFound},
	} {
		t.Run(name, func(t *testing.T) {
			h := shiptest.NewHolder(t)
			h.DiskList.Store([]api.Disk{{Name: "now", State: api.DiskInUse}})
			if tt.isDead {
				h.Dead.Store(h.B.Key, true)
			}
			if tt.wasHost {
				h.Past.Store([]history.PastEvent{{Time: *shiptest.HoursAgo(1), Instance: h.ID, Owner: h.Spec().Owner, Before: []stmt.Key{h.B.Key}, After: []stmt.Key{h.A.Key}}})
			}
			_, rollback := PlanToPack(h.Ctx, h.Client, PackRequest{Instance: h.Now()})
			for _, err := range []error{rollback, CheckDiskRestore(h.Ctx, h.Client, DiskRestoreRequest{Instance: h.Now()})} {
				if client.ExitCode(err) != tt.exit || strings.Contains(err.Error(), "does not answer: b") != tt.wasHost || errors.Is(err, client.ErrUnchanged) != tt.wasHost {
					t.Errorf("exit %d: %v", client.ExitCode(err), err)
				}
			}
		})
	}
}
