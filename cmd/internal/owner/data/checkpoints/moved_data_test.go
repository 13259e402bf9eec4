package checkpoints_test

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// returnVerbs bring the volumes back to the checkpoint "saved".
var returnVerbs = map[string]func(*shiptest.Holder, api.Instance) error{
	"checkpoint restore": func(h *shiptest.Holder, i api.Instance) error {
		p, err := checkpoints.PlanRestore(h.Ctx, h.Client, i, i.Replicas, "saved", checkpoints.ScopeVolumes)
		if err == nil {
			_, err = checkpoints.Restore(h.Ctx, h.Client, p)
		}
		return err
	},
	"rollback --volumes": func(h *shiptest.Holder, i api.Instance) error {
		_, err := rollback.ToPack(h.Ctx, h.Client, rollback.PackRequest{Instance: i, Volumes: true})
		return err
	},
}

func TestReturnToACheckpointSucceedsOnlyIfTheNodeHasRestoredIt(t *testing.T) {
	for verb, run := range returnVerbs {
		for name, tt := range map[string]struct {
			isRestored, moves bool
			want              string
		}{
			"restored":                      {isRestored: true},
			"restarted without the request": {want: "has not returned to checkpoint saved"},
			"moved":                         {moves: true, want: "cannot confirm the restore of db/0"},
		} {
			t.Run(verb+"/"+name, func(t *testing.T) {
				h := shiptest.NewHolder(t)
				i := h.Now()
				h.WantError(h.WhenSigned(func() error { return run(h, i) }, func() {
					if tt.isRestored {
						h.ConfirmRestore()
					}
					h.RunOn(map[bool]clienttest.Member{false: h.A, true: h.B}[tt.moves])
				}), tt.want)
			})
		}
		t.Run(verb+"/during a move", func(t *testing.T) {
			h := shiptest.NewHolder(t)
			c := h.ReadyClaim()
			c.SetReason(codes.Why{Code: codes.Moving}, "it moves to b")
			h.A.Publish(h.ID, c)
			h.WantError(run(h, h.Now()), "db/0 is moving")
			if h.CheckpointRequests.Load() != 0 {
				t.Error("the node got a request")
			}
		})
	}
}

func TestTheRollbackOfStoppedVolumesWaitsInTheSpec(t *testing.T) {
	h := shiptest.NewHolder(t)
	must(t, edit.Spec(h.Ctx, h.Client, h.Now(), func(s *appspec.Spec) {
		s.Replicate, s.Phase = appspec.ReplicateOff, appspec.PhaseStopped
		delete(s.Labels, nodelabel.Copies)
	}))
	h.WantError(returnVerbs["rollback --volumes"](h, h.Now()), "")
	if s := h.Spec(); s.Pack != h.FirstPack || s.Phase != appspec.PhaseStopped || !s.Restores[0].Required || h.CheckpointRequests.Load() != 1 {
		t.Errorf("after %d requests, the spec is %+v", h.CheckpointRequests.Load(), s)
	}
}

func TestARollbackOfVolumesTellsASilentNodeFromAMissingCheckpoint(t *testing.T) {
	a, b := stmt.KeyOf(clienttest.Key(9)), stmt.KeyOf(clienttest.Key(10))
	onB := map[int]client.NodeDisk{0: {Node: b, Disk: api.Disk{Name: "saved"}}}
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
		if err := checkpoints.CheckVolumeRollback(api.Instance{Replicas: tt.replicas}, onB, tt.silent...); client.ExitCode(err) != tt.want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
