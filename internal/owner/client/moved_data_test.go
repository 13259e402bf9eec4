package client

import (
	"context"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// holder is the node a with a copied replica of its second release. The node b answers no client.
type holder struct {
	pair
	ctx       context.Context
	firstPack string
	requests  atomic.Int32 // about checkpoints
	left      []api.LeftVolumes
}

func newHolder(t *testing.T) *holder {
	t.Parallel()
	n := newNode(t)
	h := &holder{pair: pair{node: n, a: n.join("a", nodeKey, false), b: n.join("b", testKey(10), false), c: n.dial()}}
	n.Guests = holderGuests{h: h}
	h.ctx, _ = listen(t)
	h.firstPack = putDatabase(t, h.c, "one", "sync").String()
	h.id = shipNow(t, h.c, ShipRequest{Pack: putDatabase(t, h.c, "two", "sync"), Name: "db"})
	h.runOn(h.a)
	h.disks.Store([]api.Disk{
		{Name: "now", State: api.DiskInUse, HasData: true},
		{Name: "first", State: api.DiskAside, Pack: h.firstPack, Since: hoursAgo(5)},
		{Name: "saved", State: api.DiskCheckpoint, Pack: h.firstPack, Since: hoursAgo(5), Bytes: 1 << 30},
	})
	h.happened(6, plan.Restarted)
	return h
}

type holderGuests struct {
	api.Guests
	h *holder
}

func (g holderGuests) LeftVolumes(stmt.Key) []api.LeftVolumes { return g.h.left }

func (g holderGuests) Checkpoint(context.Context, stmt.Key, string, api.CheckpointRequest) error {
	g.h.requests.Add(1)
	return nil
}

func hoursAgo(n time.Duration) *time.Time { return new(time.Now().Add(-n * time.Hour)) }

func (h *holder) spec() crdt.Spec {
	s, _ := h.state.View().Instance(h.id)
	return s
}

func (h *holder) now() api.Instance { return h.instance(h.c, h.id) }

func (h *holder) happened(hours time.Duration, what plan.Change) {
	e := history.PastEvent{Time: *hoursAgo(hours), Kind: string(what), Instance: h.id, Owner: h.spec().Owner}
	h.past.Store(append(slices.Clone(h.past.Load().([]history.PastEvent)), e))
}

func (h *holder) addDisk(d api.Disk) { h.disks.Store(append(slices.Clone(h.Disks("")), d)) }

func (h *holder) readyClaim() crdt.Claim {
	return crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Pack: h.spec().Pack, SpecGeneration: h.spec().Generation, StartedAt: 1}
}

// runOn makes the replica ready on a node, with the latest spec.
func (h *holder) runOn(m member) {
	if m.key == h.b.key {
		must(h.t, h.state.SetClaims(h.ctx, nil))
	}
	m.publish(h.id, h.readyClaim())
}

// whenSigned runs a verb, and calls then once the verb has changed the spec.
func (h *holder) whenSigned(verb func() error, then func()) error {
	before, ended := h.spec().Generation, make(chan error, 1)
	go func() { ended <- verb() }()
	testwait.Until(h.t, time.Minute, "the verb to sign", func() bool { return h.spec().Generation > before || len(ended) > 0 })
	then()
	h.status.Store(api.StatusSuccess)
	h.dropStreams()
	return <-ended
}

func (h *holder) wantError(err error, text string) {
	h.t.Helper()
	if text == "" && err != nil || text != "" && (err == nil || !strings.Contains(err.Error(), text)) {
		h.t.Fatalf("got the error %v, want %q", err, text)
	}
}

// restore uploads one byte for the replica on a. during runs meanwhile.
func (h *holder) restore(replaces bool, during func()) func() error {
	h.p2p.Handle(api.ProtoVolumes, func(_ context.Context, _ peer.ID, c net.Conn) {
		var request api.VolumesRequest
		if api.ReadHeader(c, &request) == nil && api.WriteHeader(c, api.StreamReply{OK: true}) == nil {
			_, _ = c.Read(make([]byte, 1)) // the client reports a broken stream
			_ = api.WriteHeader(c, api.VolumesReply{})
		}
	})
	i := h.now()
	p := &RestorePlan{Instance: i, Replaces: replaces, writeDisk: func(w io.Writer, _ bool) error {
		during()
		_, err := w.Write([]byte{1})
		return err
	}}
	job := &restoreJob{Client: h.c, plan: p, inst: i, host: i.Replicas[0], entry: crdt.Restore{ID: "upload", Command: "form restore"}}
	return func() error { return job.restoreOnNode(h.ctx) }
}

func TestRestoreIsNotSignedIfTheReplicaLeavesDuringTheUpload(t *testing.T) {
	h := newHolder(t)
	before := h.spec().Generation
	h.wantError(h.restore(true, func() { h.runOn(h.b) })(), "has left node a")
	if s := h.spec(); s.Generation != before {
		t.Errorf("the restore was signed: %v", s.Restores)
	}
}

func TestSignedRestoreIsWithdrawnIfTheReplicaLeaves(t *testing.T) {
	moves, dies := func(h *holder) { h.runOn(h.b) }, func(h *holder) { h.dead.Store(h.a.key, true) }
	for name, tt := range map[string]struct {
		replaces, neverRan bool
		then               func(*holder)
		stays              bool
	}{
		"a move":                                   {replaces: true, then: moves},
		"the holder's death":                       {replaces: true, then: dies},
		"a new instance keeps waiting":             {then: moves, stays: true},
		"a stopped one without data keeps waiting": {replaces: true, neverRan: true, then: moves, stays: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHolder(t)
			if tt.neverRan {
				h.disks.Store([]api.Disk{})
				must(t, h.c.Change(h.ctx, h.now(), func(s *crdt.Spec) { s.Restores = map[int]crdt.Restore{0: notBegun} }))
			}
			h.wantError(h.whenSigned(h.restore(tt.replaces, func() {}), func() { tt.then(h) }), "node a")
			if _, stays := h.spec().Restores[0]; stays != tt.stays {
				t.Errorf("the spec has the restores %v", h.spec().Restores)
			}
		})
	}
}

// returnVerbs bring the volumes back to the checkpoint "saved".
var returnVerbs = map[string]func(*holder, api.Instance) error{
	"checkpoint restore": func(h *holder, i api.Instance) error {
		p, err := h.c.PlanCheckpointRestore(h.ctx, i, i.Replicas, "saved", ScopeVolumes)
		if err == nil {
			_, err = h.c.RestoreCheckpoint(h.ctx, p)
		}
		return err
	},
	"rollback --volumes": func(h *holder, i api.Instance) error {
		_, err := h.c.Rollback(h.ctx, RollbackRequest{Instance: i, Volumes: true})
		return err
	},
}

func TestReturnToACheckpointSucceedsOnlyIfTheNodeHasRestoredIt(t *testing.T) {
	for verb, run := range returnVerbs {
		for name, tt := range map[string]struct {
			made  string // a checkpoint that appears
			moves bool
			want  string
		}{
			"restored":                        {made: "before-20300101-000000"},
			"restarted without the request":   {want: "has not returned to checkpoint saved"},
			"a returning holder's checkpoint": {made: "before-takeover-20300101-000000", want: "has not returned to checkpoint saved"},
			"moved":                           {moves: true, want: "cannot confirm the restore of db/0"},
		} {
			t.Run(verb+"/"+name, func(t *testing.T) {
				h := newHolder(t)
				i := h.now()
				h.wantError(h.whenSigned(func() error { return run(h, i) }, func() {
					if tt.made != "" {
						h.addDisk(api.Disk{Name: tt.made, State: api.DiskCheckpoint})
					}
					h.runOn(map[bool]member{false: h.a, true: h.b}[tt.moves])
				}), tt.want)
			})
		}
		t.Run(verb+"/during a move", func(t *testing.T) {
			h := newHolder(t)
			c := h.readyClaim()
			c.SetReason(codes.Why{Code: codes.Moving}, "it moves to b")
			h.a.publish(h.id, c)
			if h.wantError(run(h, h.now()), "db/0 is moving"); h.requests.Load() != 0 {
				t.Error("the node got a request")
			}
		})
	}
}

func TestOlderDiskIsNotChosenWhileAFormerHolderIsSilent(t *testing.T) {
	for verb, run := range map[string]func(*holder) (Reverted, error){
		"rollback": func(h *holder) (Reverted, error) { return h.c.Rollback(h.ctx, RollbackRequest{Instance: h.now()}) },
		"disk restore": func(h *holder) (Reverted, error) {
			return h.c.RestoreDisk(h.ctx, DiskRestoreRequest{Instance: h.now()})
		},
	} {
		for name, tt := range map[string]struct {
			tookOver time.Duration // hours ago; the disk was set aside 5 hours ago
			want     string
		}{"the replica was away since": {2, "does not answer: b"}, "the replica has stayed since": {7, ""}} {
			t.Run(verb+"/"+name, func(t *testing.T) {
				h := newHolder(t)
				h.dead.Store(h.b.key, true)
				h.happened(tt.tookOver, plan.TookOver)
				_, err := run(h)
				if h.wantError(err, tt.want); err != nil {
					_, err = h.c.RestoreDisk(h.ctx, DiskRestoreRequest{Instance: h.now(), Disk: "first"})
					h.wantError(err, "")
				}
			})
		}
	}
}

func TestOlderDiskIsNotChosenIfAFormerHolderHasALaterOne(t *testing.T) {
	h := newHolder(t)
	disks, err := h.c.Disks(h.ctx, h.now())
	must(t, err)
	disks.Silent = nil
	disks.Disks = append(disks.Disks, NodeDisk{h.b.key, api.Disk{Name: "later", State: api.DiskAside, Pack: somePack, Since: hoursAgo(1)}})
	_, err = h.c.restoreDisk(h.ctx, DiskRestoreRequest{Instance: h.now()}, disks)
	h.wantError(err, "the latest disk of db/0 stayed on b")
}

func TestNoMoveToADiskIsAdvisedWhileAFormerHolderIsSilent(t *testing.T) {
	h := newHolder(t)
	h.dead.Store(h.b.key, true)
	left := NodeDisk{stmt.KeyOf(testKey(11)), api.Disk{Name: "first", State: api.DiskAside, Pack: h.firstPack, Since: hoursAgo(1)}}
	here := NodeDisk{h.a.key, left.Disk}
	here.Since = hoursAgo(5)
	const want = "a later disk of db/0 may be on a node that does not answer: b"
	for _, disks := range []DiskSurvey{{Disks: []NodeDisk{left}}, {Disks: []NodeDisk{left, here}}} {
		h.wantError(h.c.checkEarlierRelease(h.ctx, h.now(), RollbackStep{Pack: h.firstPack, Disks: DisksReturn, disk: left}, disks), want)
		_, err := h.c.restoreDisk(h.ctx, DiskRestoreRequest{Instance: h.now()}, disks)
		h.wantError(err, want)
	}
}

func TestFailedCommitDoesNotReturnToADiskOnAnotherNode(t *testing.T) {
	h := newHolder(t)
	before := h.now()
	h.wantError(h.c.checkEditsAtHand(h.ctx, before, "edited"), "")
	before.Replicas[0].Node = h.b.key
	h.wantError(h.c.checkEditsAtHand(h.ctx, before, "edited"), "with any edits, is on b")
	h.wantError(h.c.checkEditsAtHand(h.ctx, before, "first"), "")
}

func TestDeletedVolumesThatHadCopiesNeedAllNodesOrConsent(t *testing.T) {
	for name, tt := range map[string]struct {
		origin     uint64
		acceptLoss bool
		want       string
	}{
		"with copies":    {7, false, "a later copy may be on a node that does not answer: b"},
		"with consent":   {7, true, ""},
		"without copies": {0, false, ""},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHolder(t)
			h.left = []api.LeftVolumes{{ID: "gone-0", Name: "old", Pack: somePack, Origin: tt.origin}}
			h.past.Store([]history.PastEvent{{Time: *hoursAgo(1), Kind: "instance-deleted", Instance: "gone", Name: "old", Owner: h.spec().Owner, Slot: -1}})
			h.dead.Store(h.b.key, true)
			_, err := h.c.findDeleted(h.ctx, Ref{Name: "old", Slot: -1}, nil, tt.acceptLoss)
			h.wantError(err, tt.want)
		})
	}
}

func TestAnOlderNodeAcceptsTheRollbackOfStoppedVolumes(t *testing.T) {
	h := newHolder(t)
	must(t, h.c.Change(h.ctx, h.now(), func(s *crdt.Spec) {
		s.Replicate, s.Phase = crdt.ReplicateOff, crdt.PhaseStopped
		delete(s.Labels, plan.CopiesLabel)
	}))
	h.wantError(returnVerbs["rollback --volumes"](h, h.now()), "")
	if s := h.spec(); s.Pack != h.firstPack || s.Phase != crdt.PhaseStopped || len(s.Restores) > 0 || h.requests.Load() != 1 {
		t.Errorf("after %d requests, the spec is %+v", h.requests.Load(), s)
	}
}

func TestARollbackOfVolumesTellsASilentNodeFromAMissingCheckpoint(t *testing.T) {
	a, b := stmt.KeyOf(testKey(9)), stmt.KeyOf(testKey(10))
	onB := map[int]NodeDisk{0: {b, api.Disk{Name: "saved"}}}
	for name, tt := range map[string]struct {
		replicas []api.Replica
		silent   []stmt.Key
		want     int
	}{
		"missing":    {[]api.Replica{{Node: a}}, nil, api.ExitNotFound},
		"silent":     {[]api.Replica{{Node: a}}, []stmt.Key{a}, api.ExitUnreachable},
		"dead":       {[]api.Replica{{Node: a, Live: "dead"}}, nil, api.ExitUnreachable},
		"taken over": {[]api.Replica{{Node: a, Live: "dead"}, {Node: b}}, nil, api.ExitOK},
	} {
		if err := checkVolumeRollback(api.Instance{Replicas: tt.replicas}, onB, tt.silent...); ExitCode(err) != tt.want {
			t.Errorf("%s: %v", name, err)
		}
	}
}
