package state

import (
	"cmp"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/fence"
)

// Older versions do not know fences. Two marks in the signed spec keep them from ending one (decision 91). A Spec shows
// neither.
const (
	keyOlderLabel = prefixLabel + fence.OlderLabel
	// fencedContract follows the partition contract. An older node would let a delegate remove the fence, its label and
	// the critical key. But it lets none change the contract, and runs nothing whose contract it does not know.
	fencedContract = "+fenced-in"
)

func olderLabelOf(s *Spec) string {
	if s.Fence.Network().IsZero() {
		return ""
	}
	return fence.OlderValue
}

// markContract returns the values of a root. Its contract has the mark only if delegates could end a fence.
func markContract(vals []Op, hasDelegates bool) []Op {
	needsMark := hasDelegates && slices.ContainsFunc(vals, func(op Op) bool {
		return op.Key == keyFence || op.Key == prefixLabel+fence.Label || op.Key == keyOlderLabel
	})
	var contract string
	at := slices.IndexFunc(vals, func(op Op) bool { return op.Key == keyPartition })
	if at >= 0 && !setIfValid(&contract, vals[at].Value, stmt.Text, isValidWord) {
		return vals // a newer version has written it
	}
	contract, hasMark := strings.CutSuffix(contract, fencedContract)
	if hasMark == needsMark {
		return vals
	} else if at >= 0 {
		vals = slices.Delete(vals, at, at+1)
	}
	if needsMark {
		contract += fencedContract
	}
	if contract == "" {
		return vals
	}
	return append(vals, Op{Key: keyPartition, Value: stmt.AppendText(nil, contract)})
}

// readFenceMarks hides the marks of a decoded spec. If only a label is left of the fence, an older form has derived the
// instance from one with a fence, and everything is closed.
func (s *Spec) readFenceMarks() {
	s.Partition = strings.TrimSuffix(s.Partition, fencedContract)
	if s.Labels[fence.OlderLabel] == fence.OlderValue {
		delete(s.Labels, fence.OlderLabel)
		s.Labels[fence.Label] = fence.Kept
	}
	if s.Labels[fence.Label] != "" {
		s.Fence = cmp.Or(s.Fence, fence.Closed)
	}
}
