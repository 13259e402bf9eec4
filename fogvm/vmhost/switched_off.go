package vmhost

import (
	"fmt"
	"path/filepath"

	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
)

// staysOff reports whether the guest has switched its VM off, and the owner has neither changed nor
// stopped the VM since. The shim's last status is the record, so it outlasts the host's reboot.
func (w *worker) staysOff(want vmspec.VM) (bool, error) {
	if w.have == nil || w.currentVM() != nil {
		return false, nil
	}
	last := w.m.lastStatus(w.id, w.dir)
	if last.Why.Code != codes.SwitchedOff {
		return false, nil
	}
	if had := w.have.VM; !want.Run || had.Incarnation != want.Incarnation || had.Restart != want.Restart {
		last.SetReason("", "")
		if err := durable.WriteJSON(filepath.Join(w.dir, rundir.StateFile), last); err != nil {
			return false, fmt.Errorf("switch the VM on: %w", err)
		}
		return false, nil
	}
	w.resetStatus(want, vmspec.Stopped, codes.SwitchedOff, last.Reason)
	return true, nil
}
