package state

import (
	"bytes"
	"fmt"
	"maps"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/fence"
)

const keyFence = "fence"

// criticalFence is like criticalGrant. No instance has both a fence and a grant.
var criticalFence = stmt.AppendText(stmt.AppendArray(nil, 1), keyFence)

// SetFence also requires the label by which all nodes know who can run the instance.
func (s *Spec) SetFence(f fence.Fence) {
	if s.Fence = f; f.IsZero() && s.Labels[fence.Label] == "" {
		return
	}
	labels := map[string]string{}
	maps.Copy(labels, s.Labels)
	if labels[fence.Label] = fence.Kept; f.IsZero() {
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
		return f, fmt.Errorf("%w: a fence with unknown fields", ErrInvalid)
	}
	return f, nil
}

func (d *differ) diffFence(old, now *Spec) {
	diffValue(d, keyOlderLabel, olderLabelOf(old), olderLabelOf(now))
	switch f := now.Fence; {
	case f == old.Fence:
	case f.IsZero():
		d.addOp(keyFence, nil)
		d.addOp(keyCritical, nil)
	case now.IsConfidential():
		d.addStruct(keyFence, f, false, "a confidential instance with a fence")
	default:
		if d.addStruct(keyFence, f, f.IsValid(), "the fence %.80q", f); old.Fence.IsZero() || old.Fence == fence.Closed { // see readFenceMarks
			d.addOp(keyCritical, criticalFence)
		}
	}
}

// SetTime tells the state the time, in Unix seconds, and reports whether that changes the View. There, an instance
// whose lifetime has ended is stopped. Nothing is signed, so a corrected clock starts the instance again.
func (s Local) SetTime(now int64) (changes bool) {
	if now == s.now {
		return false
	}
	for id, f := range s.expiring { // any order: a set
		if f.HasExpired(now) != f.HasExpired(s.now) {
			s.dirtyInst[id], s.dirty, changes = struct{}{}, true, true
		}
	}
	s.now = now
	return changes
}

// applyLifetime completes the spec of a View, which is nil for an instance that has ended.
func (s *State) applyLifetime(id DocID, spec *Spec) {
	if spec == nil || spec.Fence.Expires == 0 || s.expiring == nil {
		delete(s.expiring, id)
	} else if s.expiring[id] = spec.Fence; spec.Fence.HasExpired(s.now) {
		spec.Phase, spec.Expired = PhaseStopped, true
	}
}
