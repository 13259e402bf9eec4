package fogvm

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/formthefog/formation/fogvm/boottime"
)

// These files, beside the run directories, contain the ID of the host boot in which KVM hung a
// guest's kernel, or booted one. Some nested hosts can run launch.TryKVM's tiny VM but no real one.
const (
	hangFile   = ".kvm-hangs"
	bootedFile = ".kvm-boots"
)

// markThisBoot records a fact until the host reboots.
func markThisBoot(dir, file string) error {
	if marked, err := isMarked(dir, file); marked || err != nil {
		return err
	}
	boot, err := boottime.ID()
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, file), []byte(boot+"\n"), 0o600)
}

func isMarked(dir, file string) (bool, error) {
	b, err := os.ReadFile(filepath.Join(dir, file))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	boot, err := boottime.ID()
	return strings.TrimSpace(string(b)) == boot, err
}

// kvmHung reports whether KVM has hung a guest's kernel since the host booted, and has booted none.
func kvmHung(dir string) (bool, error) {
	hung, err := isMarked(dir, hangFile)
	if !hung {
		return false, err
	}
	booted, err := isMarked(dir, bootedFile)
	return !booted, err
}

// fallBackToEmulation switches the next boot from KVM to TCG, unless the operator requires KVM. If
// KVM has booted any guest, the cause is this guest or the host's load, and TCG would only be slower.
func (k *keeper) fallBackToEmulation() (accel string) {
	k.vm.mu.Lock()
	defer k.vm.mu.Unlock()
	if k.accelerator() != "kvm" || !k.spec.MayEmulate {
		return k.accelerator()
	}
	booted, err := isMarked(filepath.Dir(k.dir), bootedFile)
	if err != nil {
		k.log.Warn("cannot check whether KVM has booted a guest", "err", err)
	}
	if k.vm.fellBack = !booted; k.vm.fellBack {
		k.log.Warn("KVM did not start the guest's kernel; switching to emulation")
	}
	return k.accelerator()
}

func (s *shim) fallBackToEmulation() {
	reply, _, err := s.keeper(keeperRequest{Op: askReportHungBoot})
	if err != nil {
		s.log.Warn("cannot report that the guest hangs", "err", err)
		return
	}
	s.updateStatus(func(st *Status) { st.Accel = reply.Accel })
}

// recordBoot records what a successful boot proves about KVM. A hang counts only once emulation has
// booted the same guest, so an owner's broken base cannot slow the whole node down.
func (k *keeper) recordBoot() {
	k.vm.mu.Lock()
	defer k.vm.mu.Unlock()
	file := bootedFile
	if k.vm.fellBack {
		file = hangFile
	} else if k.spec.Accel != "kvm" {
		return
	}
	if err := markThisBoot(filepath.Dir(k.dir), file); err != nil {
		k.log.Warn("cannot record whether KVM boots guests", "err", err)
	}
}
