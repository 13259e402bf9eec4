package mesh

import (
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guest"
)

// admitsPeer reports whether the guests of the confidential instance own accept the replicas of another
// instance. A host can pose as an ordinary replica or a simulated one, so the owner must name those.
func admitsPeer(view *crdt.View, own, other string) bool {
	us, _ := view.Instance(own)
	them, _ := view.Instance(other)
	switch {
	case us.Grant == nil:
		return false
	case them.Grant != nil && (!them.Grant.Simulated || us.Grant.Simulated):
		return true
	}
	return slices.Contains(us.Grant.PlainPeers, them.Name)
}

// Learn implements [guest.MeshLearner].
func (m *Mesh) Learn(statements [][]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.learned = append(m.learned, statements...); m.verifier != nil {
		m.applyLearned(m.verifier)
		m.configurePeers()
	}
}

// applyLearned moves the statements from Learn to v. m.mu is held.
func (m *Mesh) applyLearned(v *Verifier) {
	for _, raw := range m.learned {
		st, err := stmt.Peek(raw, v.pin.networkID())
		if err == nil && crdt.Concerns(st, v.pin.Owner) {
			err = v.applyStatement(raw, st)
		}
		if err != nil && !crdt.IsBenign(err) {
			m.cfg.Log.Warn("mesh: a statement of the gate was refused", "err", err)
		}
	}
	m.learned = nil
}

var _ guest.MeshLearner = (*Mesh)(nil)
