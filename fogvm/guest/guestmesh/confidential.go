package guestmesh

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/guestwire"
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

// maxRefusedNames limits the names in one line of the log.
const maxRefusedNames = 5

// LogRefusals implements [guest.MeshLearner]. WireGuard drops a stranger's packets silently, so the line comes
// when a refused instance appears, and not when it connects.
func (m *Mesh) LogRefusals(log io.Writer) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var logged []string
	m.logPeers = func() {
		view := m.verifier.currentView()
		own, _ := view.Instance(m.pin.Instance)
		if own.Grant == nil {
			return
		}
		var refused, fresh []string
		for _, other := range view.InstancesOf(m.pin.Owner) {
			if _, isTask := guestwire.ParseTask(other.Env); isTask || admitsPeer(view.View, own.ID, other.ID) {
				continue
			}
			refused = append(refused, other.ID)
			if !slices.Contains(logged, other.ID) {
				fresh = append(fresh, other.Name)
			}
		}
		logged = refused
		if len(fresh) == 0 {
			return
		}
		slices.Sort(fresh)
		names := strings.Join(fresh[:min(len(fresh), maxRefusedNames)], ", ")
		if more := len(fresh) - maxRefusedNames; more > 0 {
			names += fmt.Sprintf(" and %d more", more)
		}
		fmt.Fprintf(log, "[no connections to or from %s: a host could pose as an unprotected instance. To allow one: form update %s --plain-peer NAME]\n",
			names, own.Name)
	}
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
