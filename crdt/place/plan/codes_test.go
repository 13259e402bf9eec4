package plan

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/codes"
)

// A claim's code decides. Its text may be reworded, or look like another reason.
func TestStatusFollowsCodesNotTexts(t *testing.T) {
	for _, c := range []struct {
		code codes.Code
		text string
		word string
		want codes.Code
	}{
		{codes.ChangeRefused, "no room for that", Failure, codes.ChangeRefused},
		{"", reasonChangeRefused + "no room", Failure, codes.ChangeRefused}, // the text implies the code
		{codes.Other, reasonChangeRefused + "says the app", Pending, codes.AwaitsRollout},
	} {
		w, s := world3()
		old := claimOf(1, 0, crdt.ClaimRunning, true)
		old.SpecGeneration--
		setReason(&old, c.code, c.text)
		w.Claims["web"] = []crdt.Claim{old, claimOf(2, 1, crdt.ClaimRunning, true)}
		if word, reason, code := StatusWithCode(w, s); word != c.word || code != c.want {
			t.Errorf("%q %q: %s %s { %s }, want %s %s", c.code, c.text, word, code, reason, c.word, c.want)
		}
	}
}

// A claim with one of these texts omits its code.
func TestTextsOfClaimsImplyTheirCodes(t *testing.T) {
	for code, texts := range map[codes.Code][]string{
		codes.HandsOver: {reasonHandsOver}, codes.Stopping: {reasonStopping}, codes.ChangeRefused: {reasonChangeRefused + reasonNoMemory},
		codes.FetchesPack: {reasonFetchesNext}, codes.AwaitsLease: {reasonAwaitsLease}, codes.AwaitsRollout: {reasonAwaitsRollout},
		codes.NodeDraining: {reasonDraining, reasonDrainingVolumes}, codes.BootFailed: {reasonBootTimeout},
		codes.Unconfirmed: {StaleRestarted, StaleReturned}, codes.AwaitsSecrets: {crdt.AwaitsSecrets},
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
