package custody_test

import (
	"errors"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	. "github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/store/run"
)

func startReplica(w *World, slot int, marks ...[]byte) (*Guest, *custody.Unlocked) {
	g := w.Launch(w.ReplicaHost("n1", slot))
	w.AskOwner(g, marks...)
	u, err := g.Unlocked()
	w.Must(err)
	return g, u
}

var diskID = stmt.ID{1}

// useDisk formats a disk, and returns the marks of its generation 20.
func useDisk(w *World, role custody.DiskRole) [][]byte {
	g, _ := startReplica(w, 0)
	w.Must(g.AcceptDisk(role, custody.FoundDisk{Blank: true}))
	w.Must(g.MarkDisk(role, diskID, 20))
	return g.Handle(custody.Call{}).State.Marks
}

func TestOneHonestKeyKeeperStopsAnOlderDisk(t *testing.T) {
	for _, role := range []custody.DiskRole{custody.RootDisk, custody.VolumesDisk} {
		w := New(t, run.ConfidentialOn)
		keepers := startKeepers(w)
		tell(w, keepers[1], &custody.News{Marks: useDisk(w, role)})
		g := w.Launch(w.ReplicaHost("n1", 0))
		_, err := askAll(w, g, keepers[0], keepers[1])
		w.Must(err)
		for name, disk := range map[string]custody.FoundDisk{
			"blank": {Blank: true}, "older": {ID: diskID, Generation: 19}, "formatted apart": {ID: stmt.ID{2}, Generation: 30},
			"inherited again": {ID: diskID, Generation: 30, Inherited: true},
		} {
			if err := g.AcceptDisk(role, disk); !errors.Is(err, custody.ErrOlderDisk) {
				t.Errorf("%s, %s: %v", role, name, err)
			}
		}
		w.Must(g.AcceptDisk(role, custody.FoundDisk{ID: diskID, Generation: 20}))
		w.Must(g.AcceptDisk(role, custody.FoundDisk{ID: diskID, Generation: 21}))
	}
}

func TestTheOwnerCanAllowAnOlderDiskOnce(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	marks := useDisk(w, custody.VolumesDisk)
	g, _ := startReplica(w, 0, marks...)
	w.Change(func(s *appspec.Spec) { s.Grant = custody.Rewind(s.Grant, 0) })
	tell(w, g, w.News())
	w.Must(g.AcceptDisk(custody.VolumesDisk, custody.FoundDisk{ID: diskID, Generation: 5}))
	w.Must(g.MarkDisk(custody.VolumesDisk, diskID, 6))
	next, _ := startReplica(w, 0, append(g.Handle(custody.Call{}).State.Marks, marks...)...)
	w.Must(next.AcceptDisk(custody.VolumesDisk, custody.FoundDisk{ID: diskID, Generation: 6}))
	if err := next.AcceptDisk(custody.VolumesDisk, custody.FoundDisk{ID: diskID, Generation: 5}); !errors.Is(err, custody.ErrOlderDisk) {
		t.Errorf("the same disk a second time: %v", err)
	}
}

func TestMarksLeaveRoomForWhatNodesRightlyDo(t *testing.T) {
	blank := custody.FoundDisk{Blank: true}
	for name, x := range map[string]struct {
		before, after func(*appspec.Spec)
		role          custody.DiskRole
		slot          int
		found         custody.FoundDisk
	}{
		"another slot":               {role: custody.VolumesDisk, slot: 1, found: blank},
		"a release with a new disk":  {after: func(s *appspec.Spec) { s.NameDisk("second") }, role: custody.RootDisk, found: blank},
		"a takeover without copies":  {before: func(s *appspec.Spec) { s.Replicate = appspec.ReplicateOff }, role: custody.RootDisk, found: blank},
		"a standby that may be late": {before: func(s *appspec.Spec) { s.Replicate = appspec.ReplicateAsync }, role: custody.VolumesDisk, found: custody.FoundDisk{ID: diskID, Generation: 7}},
	} {
		w := New(t, run.ConfidentialOn)
		if x.before != nil {
			w.Change(x.before)
		}
		marks := useDisk(w, x.role)
		if x.after != nil {
			w.Change(x.after)
		}
		g, _ := startReplica(w, x.slot, marks...)
		if err := g.AcceptDisk(x.role, x.found); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAHostCannotForgeAMark(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	forged, err := custody.SignMark(custody.Mark{Instance: w.Instance, Disk: "volumes", Rewinds: 9}, instancekey.Key{1})
	w.Must(err)
	var marks custody.Marks
	if changed, err := marks.Add(w.State.View(), forged); changed || err == nil {
		t.Errorf("changed: %v, %v", changed, err)
	}
}

func TestAHeaderOpensOnlyForItsOwnDiskOrItsHeir(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	own, u := startReplica(w, 0)
	header, formerKey := custody.NewDiskHeader(), w.InstanceKey()
	sealed := u.SealHeader(header, custody.VolumesDisk)
	if got, inherited, err := own.OpenHeader(sealed, custody.VolumesDisk); got != header || inherited || err != nil {
		t.Fatalf("its own: %v, %v", inherited, err)
	}
	refuse := func(name string, g *Guest, sealed []byte, role custody.DiskRole) {
		if _, _, err := g.OpenHeader(sealed, role); !errors.Is(err, custody.ErrForeignDisk) {
			t.Errorf("%s: %v", name, err)
		}
	}
	refuse("another role", own, sealed, custody.RootDisk)
	for i := range sealed {
		sealed[i] ^= 1
		refuse("a flipped bit", own, sealed, custody.VolumesDisk)
		sealed[i] ^= 1
	}
	neighbour, _ := startReplica(w, 1)
	refuse("another slot", neighbour, sealed, custody.VolumesDisk)
	w.Instance = w.Create("clone", w.Spec().Pack)
	clone, _ := startReplica(w, 1)
	refuse("another instance", clone, sealed, custody.VolumesDisk)
	w.Change(func(s *appspec.Spec) { s.Grant = custody.Inherit(s.Grant, w.InstanceKey(), 1, formerKey, 0) })
	tell(w, clone, w.News())
	if got, inherited, err := clone.OpenHeader(sealed, custody.VolumesDisk); got != header || !inherited || err != nil {
		t.Errorf("its heir: %v, %v", inherited, err)
	}
}

func TestAFilledSlotRefusesEmptyVolumes(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	w.Change(func(s *appspec.Spec) { s.Grant = s.Grant.WithSlot(appspec.SlotGrant{Rewinds: 1, Filled: true}) })
	g, _ := startReplica(w, 0)
	if err := g.AcceptDisk(custody.VolumesDisk, custody.FoundDisk{Blank: true}); !errors.Is(err, custody.ErrOlderDisk) {
		t.Errorf("empty volumes: %v", err)
	}
	w.Change(func(s *appspec.Spec) { s.Grant = custody.Rewind(s.Grant, 0) })
	tell(w, g, w.News())
	w.Must(g.AcceptDisk(custody.VolumesDisk, custody.FoundDisk{Blank: true}))
}

func TestASlotStillOpensWhatItInheritedEarlier(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	header := custody.NewDiskHeader()
	var sealed [][]byte
	for _, former := range []instancekey.Key{{1}, {2}} {
		sealed = append(sealed, (&custody.Unlocked{Key: former}).SealHeader(header, custody.VolumesDisk))
		w.Change(func(s *appspec.Spec) { s.Grant = custody.Inherit(s.Grant, w.InstanceKey(), 0, former, 0) })
	}
	g, _ := startReplica(w, 0)
	for n, raw := range sealed {
		if got, inherited, err := g.OpenHeader(raw, custody.VolumesDisk); err != nil || !inherited || got != header {
			t.Errorf("header %d: inherited %t, %v", n, inherited, err)
		}
	}
}

func TestADiscardedRootDiskComesBackOnlyIfTheOwnerAsks(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	w.Change(func(s *appspec.Spec) { s.NameDisk("first"); s.Recreate++; s.Grant = custody.Rewind(s.Grant, 0) })
	_, u := startReplica(w, 0)
	name, header := appspec.Incarnation(&u.Spec, u.Spec.Pack), custody.NewDiskHeader()
	root, volumes := u.SealHeader(header, custody.RootDisk), u.SealHeader(header, custody.VolumesDisk)
	for _, step := range []struct {
		name      string
		change    func(*appspec.Spec)
		inherited bool
		err       error
	}{
		{"a release that keeps it", func(s *appspec.Spec) { s.Pack = w.NewPack("second", "runtime", run.ConfidentialOn) }, false, nil},
		{"recreated", func(s *appspec.Spec) { s.Recreate++ }, false, custody.ErrOlderDisk},
		{"a new disk", func(s *appspec.Spec) { s.NameDisk("second") }, false, custody.ErrOlderDisk},
		{"a rollback", func(s *appspec.Spec) { s.NameDisk(name) }, false, nil},
		{"a restore under a new name", func(s *appspec.Spec) { s.NameDisk("third"); s.Grant = custody.Rewind(s.Grant, 0) }, true, nil},
	} {
		w.Change(step.change)
		g, _ := startReplica(w, 0)
		if got, inherited, err := g.OpenHeader(root, custody.RootDisk); !errors.Is(err, step.err) || inherited != step.inherited || err == nil && got != header {
			t.Errorf("%s: inherited %t, %v", step.name, inherited, err)
		}
		if _, inherited, err := g.OpenHeader(volumes, custody.VolumesDisk); inherited || err != nil {
			t.Errorf("%s, the volumes: inherited %t, %v", step.name, inherited, err)
		}
	}
}

func TestAPermissionThatAGuestHasWaitedForDoesNotBringItsDiskBackLater(t *testing.T) {
	w := New(t, run.ConfidentialOn)
	w.Change(func(s *appspec.Spec) { s.NameDisk("first") })
	waiting, _ := startReplica(w, 0)
	w.Change(func(s *appspec.Spec) { s.Grant = custody.Rewind(s.Grant, 0) })
	tell(w, waiting, w.News())
	sealed, err := waiting.SealHeader(custody.NewDiskHeader(), custody.RootDisk)
	w.Must(err)

	w.Change(func(s *appspec.Spec) { s.NameDisk("second") })
	next, _ := startReplica(w, 0)
	if _, _, err := next.OpenHeader(sealed, custody.RootDisk); !errors.Is(err, custody.ErrOlderDisk) {
		t.Errorf("the discarded disk: %v", err)
	}
}
