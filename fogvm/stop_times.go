package fogvm

import (
	"fmt"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/fogvm/internal/durable"
)

// noteOverdue records that a program was still running after limit, and was killed.
func (s *shim) noteOverdue(limit time.Duration) {
	s.updateStatus(func(st *Status) {
		if st.KilledAfter == 0 {
			st.KilledAfter = limit
		}
	})
}

// lastStatus returns the status that the last shim of a run directory left, or zero.
func (m *Manager) lastStatus(id, dir string) (last Status) {
	if err := durable.ReadJSONIfExists(filepath.Join(dir, stateFile), &last); err != nil {
		m.log.Warn("cannot read how the VM ended", "instance", id, "err", err)
	}
	return last
}

// emitIfKilled reports if the last stop of the VM in a run directory killed a program.
func (m *Manager) emitIfKilled(id, dir string) {
	if last := m.lastStatus(id, dir); last.KilledAfter > 0 {
		m.emitEvent(Event{ID: id, Kind: ProgramKilled, Reason: fmt.Sprintf("it was still running %s after its stop signal", last.KilledAfter)})
	}
}
