package plan

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// A claim with one of these texts omits its code.
func TestTextsOfClaimsImplyTheirCodes(t *testing.T) {
	for code, texts := range map[codes.Code][]string{
		codes.HandsOver: {reasonHandsOver}, codes.Stopping: {reasonStopping}, codes.ChangeRefused: {ReasonChangeRefused + reasonNoMemory},
		codes.FetchesPack: {reasonFetchesNext}, codes.AwaitsLease: {reasonAwaitsLease}, codes.AwaitsRollout: {reasonAwaitsRollout},
		codes.NodeDraining: {reasonDraining, reasonDrainingVolumes}, codes.BootFailed: {reasonBootTimeout},
		codes.Unconfirmed: {world.StaleRestarted, world.StaleReturned}, codes.AwaitsSecrets: {crdt.AwaitsSecrets},
		codes.Released: {reasonSurplus, reasonMoveFailed, reasonSecondSlot, reasonForbidden, reasonVouchWithdrawn, reasonScaledDown, reasonDeleted, reasonOwnerRemoved},
	} {
		for _, text := range texts {
			if got := codes.FromText(text).Code; got != code {
				t.Errorf("%q implies %q, want %q", text, got, code)
			}
		}
	}
}

func TestClaimHasTheCodeOfItsVMUntilTheNextReason(t *testing.T) {
	var p planner
	var c crdt.Claim
	crash := codes.Why{Code: codes.Killed, ExitCode: 139}
	p.observeVM(&c, VMStatus{Phase: VMUnhealthy, Reason: "reworded", Why: crash})
	if c.Why() != crash {
		t.Errorf("the claim has the code %v", c.Why())
	}
	p.observeVM(&c, VMStatus{Phase: VMRunning, Ready: true})
	if c.Why() != (codes.Why{}) {
		t.Errorf("the claim of a ready VM has the code %v", c.Why())
	}
}
