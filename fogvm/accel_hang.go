package fogvm

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/formthefog/formation/fogvm/boottime"
)

// hangFile, beside the run directories, contains the ID of the host boot in which KVM hung a
// guest's kernel. Some nested hosts can run tryKVM's tiny VM but no real one.
const hangFile = ".kvm-hangs"

// rememberHang makes all later VMs below dir use emulation, until the host reboots.
func rememberHang(dir string) error {
	boot, err := boottime.ID()
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, hangFile), []byte(boot+"\n"), 0o600)
	}
	if err != nil {
		return fmt.Errorf("remember that KVM hangs: %w", err)
	}
	return nil
}

// kvmHung reports whether KVM has hung a guest's kernel since the host booted.
func kvmHung(dir string) (bool, error) {
	b, err := os.ReadFile(filepath.Join(dir, hangFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	boot, err := boottime.ID()
	return strings.TrimSpace(string(b)) == boot, err
}

// fallBackToEmulation switches the next boot from KVM to TCG, unless the operator requires KVM.
func (s *shim) fallBackToEmulation() {
	if s.spec.Accel != "kvm" || !s.spec.MayEmulate {
		return
	}
	s.log.Warn("KVM did not start the guest's kernel; switching to emulation")
	if err := rememberHang(filepath.Dir(s.dir)); err != nil {
		s.log.Warn("the next VM will try KVM again", "err", err)
	}
	s.spec.Accel = "tcg"
	s.updateStatus(func(st *Status) { st.Accel = s.spec.Accel })
}
