package checkpoints

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
)

func TestACheckpointIsRestoredIntoAnAppThatDoesNotRun(t *testing.T) {
	for name, tt := range map[string]struct {
		isStopped bool
		phase     crdt.ClaimPhase
		code      codes.Code
		refusal   string
	}{
		"stopped":              {isStopped: true, phase: crdt.ClaimStopped},
		"powered off":          {phase: crdt.ClaimStopped, code: codes.SwitchedOff},
		"failing":              {phase: crdt.ClaimUnhealthy, code: codes.Exited},
		"given up by its node": {phase: crdt.ClaimFailed, refusal: "is not running"},
	} {
		t.Run(name, func(t *testing.T) {
			h := shiptest.NewHolder(t)
			if tt.isStopped {
				must(t, edit.Spec(h.Ctx, h.Client, h.Now(), func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped }))
			}
			claim, before := h.ReadyClaim(), h.Spec()
			claim.Phase, claim.Ready = tt.phase, false
			claim.SetReason(codes.Why{Code: tt.code}, name)
			h.A.Publish(h.ID, claim)
			replicas, err := RestorableReplicas(h.Client, h.Now(), client.Ref{Slot: -1})
			h.WantError(err, tt.refusal)
			if err != nil {
				return
			}
			p, err := PlanRestore(h.Ctx, h.Client, h.Now(), replicas, "saved", ScopeVolumes)
			must(t, err)
			var ordered appspec.Spec
			must(t, h.WhenSigned(func() error {
				_, err := Restore(h.Ctx, h.Client, p)
				return err
			}, func() {
				ordered = h.Spec()
				h.ConfirmRestore()
				h.RunOn(h.A)
			}))
			// In two changes, the app could start with its old data in between.
			if s := ordered; s.Phase != appspec.PhaseRunning || s.Restores[0].ID == "" || s.Generation != before.Generation+1 || p.Starts != tt.isStopped {
				t.Errorf("want one change that starts the app again: %+v", s)
			}
		})
	}
}
