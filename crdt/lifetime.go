package crdt

import "github.com/formthefog/formation/crdt/appspec"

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
func (s *State) applyLifetime(id appspec.DocID, spec *appspec.Spec) {
	if spec == nil || spec.Fence.Expires == 0 || s.expiring == nil {
		delete(s.expiring, id)
	} else if s.expiring[id] = spec.Fence; spec.Fence.HasExpired(s.now) {
		spec.Phase, spec.Expired = appspec.PhaseStopped, true
	}
}
