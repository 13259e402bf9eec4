package commit

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
)

func TestFailedCommitDoesNotReturnToADiskOnAnotherNode(t *testing.T) {
	h := shiptest.NewHolder(t)
	before := h.Now()
	h.WantError(checkEditsAtHand(h.Ctx, h.Client, before, "edited"), "")
	before.Replicas[0].Node = h.B.Key
	h.WantError(checkEditsAtHand(h.Ctx, h.Client, before, "edited"), "with any edits, is on b")
	h.WantError(checkEditsAtHand(h.Ctx, h.Client, before, "first"), "")
}
