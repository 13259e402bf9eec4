package shiptest

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func (g holderGuests) LeftVolumes(stmt.Key) []api.LeftVolumes { return g.h.Left }

func (g holderGuests) Checkpoint(context.Context, stmt.Key, string, api.CheckpointRequest) error {
	g.h.CheckpointRequests.Add(1)
	return nil
}

// Spec returns the instance's current spec.
func (h *Holder) Spec() appspec.Spec {
	s, _ := h.State.View().Instance(h.ID)
	return s
}

// Now reads the instance through the API.
func (h *Holder) Now() api.Instance { return h.Instance(h.Client, h.ID) }

// Happened adds an event of some hours ago to the node's history.
func (h *Holder) Happened(hours time.Duration, what plan.Change) {
	e := history.PastEvent{Time: *HoursAgo(hours), Kind: string(what), Instance: h.ID, Owner: h.Spec().Owner}
	h.Past.Store(append(slices.Clone(h.Past.Load().([]history.PastEvent)), e))
}

// AddDisk adds a disk to those that the node reports.
func (h *Holder) AddDisk(d api.Disk) { h.DiskList.Store(append(slices.Clone(h.Disks("")), d)) }

// ConfirmRestore reports that the volumes have the data of the restore that the spec names.
func (h *Holder) ConfirmRestore() {
	h.AddDisk(api.Disk{State: api.DiskVolumes, Restored: h.Spec().Restores[0].ID})
}

// ReadyClaim returns the claim of a ready replica with the latest spec.
func (h *Holder) ReadyClaim() crdt.Claim {
	return crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Pack: h.Spec().Pack, SpecGeneration: h.Spec().Generation, StartedAt: 1}
}

// RunOn makes the replica ready on a node, with the latest spec.
func (h *Holder) RunOn(m clienttest.Member) {
	if m.Key == h.B.Key {
		must(h.T, h.State.SetClaims(h.Ctx, nil))
	}
	m.Publish(h.ID, h.ReadyClaim())
}

// WhenSigned runs a verb, and calls then once the verb has changed the spec.
func (h *Holder) WhenSigned(verb func() error, then func()) error {
	before, ended := h.Spec().Generation, make(chan error, 1)
	go func() { ended <- verb() }()
	testwait.Until(h.T, time.Minute, "the verb to sign", func() bool { return h.Spec().Generation > before || len(ended) > 0 })
	then()
	h.StatusWord.Store(api.StatusSuccess)
	h.DropStreams()
	return <-ended
}

// WantError fails the test unless err contains text. "" means no error.
func (h *Holder) WantError(err error, text string) {
	h.T.Helper()
	if text == "" && err != nil || text != "" && (err == nil || !strings.Contains(err.Error(), text)) {
		h.T.Fatalf("got the error %v, want %q", err, text)
	}
}

// Holder is the node a with a copied replica of its second release. The node b answers no client.
type Holder struct {
	Pair
	Ctx                context.Context
	FirstPack          string
	CheckpointRequests atomic.Int32 // about checkpoints
	Left               []api.LeftVolumes
}

// NewHolder also makes the test parallel.
func NewHolder(t *testing.T) *Holder {
	t.Parallel()
	n := clienttest.NewNode(t)
	h := &Holder{Node: n, A: n.Join("a", clienttest.NodeKey), B: n.Join("b", clienttest.Key(10)), Client: n.Dial()}
	n.Guests = holderGuests{h: h}
	h.Ctx, _ = clienttest.Listen(t)
	h.FirstPack = clienttest.PutDatabase(t, h.Client, "one", "sync").String()
	h.ID = Apply(t, h.Client, ship.Request{Pack: clienttest.PutDatabase(t, h.Client, "two", "sync"), Name: "db"})
	h.RunOn(h.A)
	h.DiskList.Store([]api.Disk{
		{Name: "now", State: api.DiskInUse, HasData: true},
		{Name: "first", State: api.DiskAside, Pack: h.FirstPack, Since: HoursAgo(5)},
		{Name: "saved", State: api.DiskCheckpoint, Pack: h.FirstPack, Since: HoursAgo(5), Bytes: 1 << 30},
	})
	h.Happened(6, plan.Restarted)
	return h
}

type holderGuests struct {
	api.Guests
	h *Holder
}

// HoursAgo returns the time n hours before now.
func HoursAgo(n time.Duration) *time.Time { return new(time.Now().Add(-n * time.Hour)) }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
