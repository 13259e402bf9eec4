package keeper

import (
	"path/filepath"

	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
)

// fallBackToEmulation switches the next boot from KVM to TCG, unless the operator requires KVM. If
// KVM has booted any guest, the cause is this guest or the host's load, and TCG would only be slower.
func (k *keeper) fallBackToEmulation() (accel string) {
	k.vm.mu.Lock()
	defer k.vm.mu.Unlock()
	if k.accelerator() != "kvm" || !k.spec.MayEmulate {
		return k.accelerator()
	}
	if k.vm.fellBack = !rundir.HasKVMBooted(filepath.Dir(k.dir), k.log); k.vm.fellBack {
		k.log.Warn("KVM did not start the guest's kernel; switching to emulation")
	}
	return k.accelerator()
}

// recordBoot records what a successful boot proves about KVM. A hang counts only once emulation has
// booted the same guest, so an owner's broken base cannot slow the whole node down.
func (k *keeper) recordBoot() {
	k.vm.mu.Lock()
	defer k.vm.mu.Unlock()
	dir := filepath.Dir(k.dir)
	if k.vm.fellBack {
		rundir.WriteMark(dir, rundir.HangFile, k.log)
	} else if k.spec.Accel == "kvm" {
		rundir.WriteMark(dir, rundir.ProvenFile, k.log)
	}
}
