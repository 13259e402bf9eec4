package client

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/api"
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
			h := newHolder(t)
			if tt.isStopped {
				must(t, h.c.Change(h.ctx, h.now(), func(s *crdt.Spec) { s.Phase = crdt.PhaseStopped }))
			}
			claim, before := h.readyClaim(), h.spec()
			claim.Phase, claim.Ready = tt.phase, false
			claim.SetReason(codes.Why{Code: tt.code}, name)
			h.a.publish(h.id, claim)
			replicas, err := h.c.RestorableReplicas(h.now(), Ref{Slot: -1})
			if h.wantError(err, tt.refusal); err != nil {
				return
			}
			p, err := h.c.PlanCheckpointRestore(h.ctx, h.now(), replicas, "saved", ScopeVolumes)
			must(t, err)
			must(t, h.whenSigned(func() error {
				_, err := h.c.RestoreCheckpoint(h.ctx, p)
				return err
			}, func() {
				h.addDisk(api.Disk{Name: "before-20300101-000000", State: api.DiskCheckpoint})
				h.runOn(h.a)
			}))
			// In two changes, the app could start with its old data in between.
			if s := h.spec(); s.Phase != crdt.PhaseRunning || s.Restart == before.Restart || s.Generation != before.Generation+1 || p.Starts != tt.isStopped {
				t.Errorf("want one change that starts the app again: %+v", s)
			}
		})
	}
}
