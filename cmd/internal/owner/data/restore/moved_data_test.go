package restore

import (
	"context"
	"io"
	"net"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/appspec"
)

// uploadByte uploads one byte for the replica on a. during runs meanwhile.
func uploadByte(h *shiptest.Holder, replaces bool, during func()) func() error {
	h.P2P.Handle(api.ProtoVolumes, func(_ context.Context, _ peer.ID, c net.Conn) {
		var request api.VolumesRequest
		if api.ReadHeader(c, &request) == nil && api.WriteHeader(c, api.StreamReply{OK: true}) == nil {
			_, _ = c.Read(make([]byte, 1)) // the client reports a broken stream
			_ = api.WriteHeader(c, api.VolumesReply{})
		}
	})
	i := h.Now()
	p := &Plan{Instance: i, Replaces: replaces, writeDisk: func(w io.Writer, _ bool) error {
		during()
		_, err := w.Write([]byte{1})
		return err
	}}
	job := &restoreJob{Client: h.Client, plan: p, inst: i, host: i.Replicas[0], entry: appspec.Restore{ID: "upload", Command: "form restore"}}
	return func() error { return job.deliverData(h.Ctx) }
}

func TestRestoreIsNotSignedIfTheReplicaLeavesDuringTheUpload(t *testing.T) {
	h := shiptest.NewHolder(t)
	before := h.Spec().Generation
	h.WantError(uploadByte(h, true, func() { h.RunOn(h.B) })(), "has left node a")
	if s := h.Spec(); s.Generation != before {
		t.Errorf("the restore was signed: %v", s.Restores)
	}
}

func TestSignedRestoreIsWithdrawnIfTheReplicaLeaves(t *testing.T) {
	moves, dies := func(h *shiptest.Holder) { h.RunOn(h.B) }, func(h *shiptest.Holder) { h.Dead.Store(h.A.Key, true) }
	for name, tt := range map[string]struct {
		replaces, neverRan bool
		then               func(*shiptest.Holder)
		stays              bool
	}{
		"a move":                       {replaces: true, then: moves},
		"the holder's death":           {replaces: true, then: dies},
		"a new instance keeps waiting": {then: moves, stays: true},
		"a stopped one without data keeps waiting": {replaces: true, neverRan: true, then: moves, stays: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := shiptest.NewHolder(t)
			if tt.neverRan {
				h.DiskList.Store([]api.Disk{})
				must(t, edit.Spec(h.Ctx, h.Client, h.Now(), func(s *appspec.Spec) { s.Restores = map[int]appspec.Restore{0: appinfo.NotBegun} }))
			}
			h.WantError(h.WhenSigned(uploadByte(h, tt.replaces, func() {}), func() { tt.then(h) }), "node a")
			if _, stays := h.Spec().Restores[0]; stays != tt.stays {
				t.Errorf("the spec has the restores %v", h.Spec().Restores)
			}
		})
	}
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
			h := shiptest.NewHolder(t)
			h.Left = []api.LeftVolumes{{ID: "gone-0", Name: "old", Pack: clienttest.SomePack, Origin: tt.origin}}
			h.Past.Store([]history.PastEvent{{Time: *shiptest.HoursAgo(1), Kind: "instance-deleted", Instance: "gone", Name: "old", Owner: h.Spec().Owner, Slot: -1}})
			h.Dead.Store(h.B.Key, true)
			_, err := findDeleted(h.Ctx, h.Client, client.Ref{Name: "old", Slot: -1}, nil, tt.acceptLoss)
			h.WantError(err, tt.want)
		})
	}
}
