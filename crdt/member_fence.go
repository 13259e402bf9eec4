package crdt

import (
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// fenceOf returns the fence that the root has set for an owner. No other admission widens it.
func (m *memberState) fenceOf(owner stmt.Key) fence.Fence {
	if a := m.admitted[owner][admitKey{role: stmt.RoleOwner}]; a != nil {
		return a.fence
	}
	return fence.Fence{}
}

// applyOwnersFence narrows the spec of a View, which may be nil. An Author knows no members, so it never signs the result.
func (m *memberState) applyOwnersFence(spec *appspec.Spec) {
	if spec == nil || m.fenceOf(spec.Owner).IsZero() {
		return
	}
	f := spec.EnforcedFence().Narrow(m.fenceOf(spec.Owner))
	if !f.Egress.IsValid() { // two lists may have more in common than one can hold
		f.Egress = fence.None
	}
	spec.SetFence(f)
}
