package vmhost

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/prometheus/procfs"

	"github.com/formthefog/formation/internal/boottime"
)

// These files, beside the run directories, record that KVM hung a guest's kernel, or booted one. Some nested hosts
// can run launch.TryKVM's tiny VM but no real one. Each file names what its fact applies to.
const (
	hangFile   = ".kvm-hangs" // the ID of the host's boot
	bootedFile = ".kvm-boots" // likewise
	// provenFile has the model of the processor. It outlives a reboot, after which all guests start at once, and slowly.
	provenFile = ".kvm-proven"
)

func scopeOfMark(file string) (string, error) {
	if file != provenFile {
		return boottime.ID()
	}
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return "", err
	}
	all, err := proc.CPUInfo()
	if err != nil || len(all) == 0 {
		return "", err
	}
	return all[0].ModelName, nil
}

func writeMark(dir, file string, log *slog.Logger) {
	scope, err := scopeOfMark(file)
	if err == nil && !isMarked(dir, file, log) {
		err = os.WriteFile(filepath.Join(dir, file), []byte(scope+"\n"), 0o600)
	}
	if err != nil {
		log.Warn("cannot record whether KVM boots guests", "err", err)
	}
}

func isMarked(dir, file string, log *slog.Logger) bool {
	text, err := os.ReadFile(filepath.Join(dir, file))
	if errors.Is(err, fs.ErrNotExist) {
		return false
	}
	scope, scopeErr := scopeOfMark(file)
	if err = errors.Join(err, scopeErr); err != nil {
		log.Warn("cannot check whether KVM boots guests", "err", err)
	}
	return err == nil && strings.TrimSuffix(string(text), "\n") == scope
}

func hasKVMBooted(dir string, log *slog.Logger) bool {
	return isMarked(dir, bootedFile, log) || isMarked(dir, provenFile, log)
}

// hasKVMHung reports whether KVM has hung a guest's kernel since the host booted, and has booted none.
func hasKVMHung(dir string, log *slog.Logger) bool {
	return isMarked(dir, hangFile, log) && !hasKVMBooted(dir, log)
}

// fallBackToEmulation switches the next boot from KVM to TCG, unless the operator requires KVM. If
// KVM has booted any guest, the cause is this guest or the host's load, and TCG would only be slower.
func (k *keeper) fallBackToEmulation() (accel string) {
	k.vm.mu.Lock()
	defer k.vm.mu.Unlock()
	if k.accelerator() != "kvm" || !k.spec.MayEmulate {
		return k.accelerator()
	}
	if k.vm.fellBack = !hasKVMBooted(filepath.Dir(k.dir), k.log); k.vm.fellBack {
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
	dir := filepath.Dir(k.dir)
	if k.vm.fellBack {
		writeMark(dir, hangFile, k.log)
	} else if k.spec.Accel == "kvm" {
		writeMark(dir, bootedFile, k.log) // keepers of older versions read only this one
		writeMark(dir, provenFile, k.log)
	}
}
