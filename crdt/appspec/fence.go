package appspec

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// criticalFence is like criticalGrant. No instance has both a fence and a grant.
var criticalFence = stmt.AppendText(stmt.AppendArray(nil, 1), KeyFence)

// SetFence also requires the label by which all nodes know who can run the instance.
func (s *Spec) SetFence(f fence.Fence) {
	if s.Fence = f; f.IsZero() && s.Labels[fence.Label] == "" {
		return
	}
	labels := map[string]string{}
	maps.Copy(labels, s.Labels)
	labels[fence.Label] = fence.Kept
	if f.IsZero() {
		delete(labels, fence.Label)
	}
	s.Labels = labels
}

// EnforcedFence returns what a host enforces. It is closed while an expired guest shuts down.
func (s *Spec) EnforcedFence() fence.Fence {
	if s.Expired {
		return fence.Closed
	}
	return s.Fence
}

// readFence refuses unknown fields: they may be limits that this version would not enforce.
func readFence(raw []byte) (fence.Fence, error) {
	f, err := readStruct[fence.Fence](raw)
	if err != nil {
		return f, err
	}
	if again, err := stmt.Marshal(f); err != nil || !bytes.Equal(again, raw) || f.IsZero() {
		return f, fmt.Errorf("%w: a fence with unknown fields", stmt.ErrInvalid)
	}
	return f, nil
}

func (d *differ) diffFence(old, now *Spec) {
	if label := olderLabelOf(now); label != olderLabelOf(old) {
		d.setOrRemove(keyOlderLabel, label, label == "", true)
	}
	switch f := now.Fence; {
	case f == old.Fence:
	case f.IsZero():
		d.addOp(KeyFence, nil)
		d.addOp(keyCritical, nil)
	case now.IsConfidential():
		d.err = cmp.Or(d.err, fmt.Errorf("%w: a confidential instance with a fence", stmt.ErrInvalid))
	default:
		d.setOrRemove(KeyFence, f, false, f.IsValid())
		if old.Fence.IsZero() || old.Fence == fence.Closed { // see readFenceMarks
			d.addOp(keyCritical, criticalFence)
		}
	}
}

// The signed bytes of a spec with a fence have two marks, which version bac285a6 writes and reads too. They keep a
// reader that does not know fences from ending one. A Spec shows neither.
const (
	keyOlderLabel = PrefixLabel + fence.OlderLabel
	// fencedContract follows the partition contract. Such a reader would let a delegate remove the fence, its label and
	// the critical key. But it lets none change the contract, and runs nothing whose contract it does not know.
	fencedContract = "+fenced-in"
)

func olderLabelOf(s *Spec) string {
	if s.Fence.Network().IsZero() {
		return ""
	}
	return fence.OlderValue
}

// MarkContract returns the values of a root. Its contract has the mark only if delegates could end a fence.
func MarkContract(vals []Op, hasDelegates bool) []Op {
	needsMark := hasDelegates && slices.ContainsFunc(vals, func(op Op) bool {
		return op.Key == KeyFence || op.Key == PrefixLabel+fence.Label || op.Key == keyOlderLabel
	})
	var contract string
	at := slices.IndexFunc(vals, func(op Op) bool { return op.Key == keyPartition })
	if at >= 0 && !setIfValid(&contract, vals[at].Value, stmt.Text, IsValidWord) {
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

// readFenceMarks hides the marks of a decoded spec. A stored spec that was derived from one with a fence may have
// only the label left, and everything is then closed.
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
