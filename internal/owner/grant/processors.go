package grant

import (
	"bytes"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/confidential/attest"
	"github.com/formthefog/formation/internal/confidential/custody"
)

// AcceptSameProcessors reports whether two grants name the same chips and firmware levels.
func AcceptSameProcessors(a, b *crdt.Grant) bool {
	return maps.Equal(a.Firmware, b.Firmware) && slices.EqualFunc(a.Chips, b.Chips, bytes.Equal)
}

// JudgeProcessor returns why g refuses the processor that has signed the report in e, or nil. isKnown is false if e
// has no genuine report. The report may be any guest's, so the verdict must never release a key.
func JudgeProcessor(g *crdt.Grant, e custody.Endorsement) (isKnown bool, refusal error) {
	policy := custody.PolicyOf(g)
	recorded, err := attest.InspectSNP(e.Hardware(), policy)
	if err != nil {
		return false, nil
	}
	_, refusal = attest.VerifySNP(e.Hardware(), policy, recorded.Expected)
	return true, refusal
}
