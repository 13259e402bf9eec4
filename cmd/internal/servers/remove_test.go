package servers

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
)

// requireVerdict checks that a load has each wanted text, or that it has no loss and no warning if none is wanted.
func requireVerdict(t *testing.T, name string, l load, wanted ...string) {
	t.Helper()
	got := ""
	for _, lost := range l.losses {
		got += "loses " + lost.text + "\nhint: " + lost.hint + "\n"
	}
	for _, warning := range l.warnings {
		got += "warns " + warning + "\n"
	}
	if len(wanted) == 0 && got != "" || strings.Contains(got, "loses ") != strings.Contains(strings.Join(wanted, ""), "loses ") {
		t.Errorf("%s: %q, want %q", name, got, wanted)
	}
	for _, want := range wanted {
		if !strings.Contains(got, want) {
			t.Errorf("%s: %q lacks %q", name, got, want)
		}
	}
}

func TestRemovalKeepsTheVolumesOfDeletedInstances(t *testing.T) {
	type list = []api.LeftVolumes
	volumes := func(origin, epoch uint64, isStandby bool) list {
		return list{{ID: "a-0", Name: "solo", Origin: origin, Epoch: epoch, Standby: isStandby}}
	}
	lost := []string{"loses the volumes of the deleted solo/0", "form restore --deleted solo", "form manage disk erase solo"}
	for name, c := range map[string]struct {
		here, elsewhere list
		want            []string
	}{
		"none here":                     {nil, volumes(0, 0, false), nil},
		"the only ones":                 {volumes(0, 0, false), nil, lost},
		"a namesake's are elsewhere":    {volumes(7, 1, false), list{{ID: "b-0", Name: "solo", Origin: 7, Epoch: 1}}, lost},
		"unrelated ones are elsewhere":  {volumes(0, 0, false), volumes(0, 0, false), lost},
		"a former holder is elsewhere":  {volumes(7, 2, false), volumes(7, 1, false), lost},
		"the last standby":              {volumes(7, 1, true), nil, lost},
		"a standby is elsewhere":        {volumes(7, 1, false), volumes(7, 1, true), []string{"warns only a standby's copy of the deleted solo/0"}},
		"the holder is elsewhere":       {volumes(7, 1, true), volumes(7, 1, false), nil},
		"a standby that had no copy":    {volumes(0, 0, true), volumes(7, 1, false), nil},
		"the next holder is elsewhere":  {volumes(7, 1, false), volumes(7, 2, false), nil},
		"a second standby is elsewhere": {volumes(7, 1, true), volumes(7, 1, true), nil},
	} {
		var w weigher
		w.addDeleted(c.here, c.elsewhere)
		requireVerdict(t, name, w.load, c.want...)
	}
}

func TestRemovalNamesTheDisksThatARollbackNeeds(t *testing.T) {
	warning := []string{"warns the set-aside disks and checkpoints of web"}
	for state, want := range map[string][]string{api.DiskInUse: nil, api.DiskVolumes: nil, api.DiskAside: warning, api.DiskCheckpoint: warning, api.DiskVolumesLeft: warning} {
		var w weigher
		w.addEarlierDisks(api.Instance{Name: "web"}, []client.NodeDisk{{Disk: api.Disk{State: state}}})
		requireVerdict(t, state, w.load, want...)
	}
}
