package rundir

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
	HangFile   = ".kvm-hangs" // the ID of the host's boot
	BootedFile = ".kvm-boots" // likewise; a data folder may have it in place of ProvenFile
	// ProvenFile has the model of the processor. It outlives a reboot, after which all guests start at once, and slowly.
	ProvenFile = ".kvm-proven"
)

func scopeOfMark(file string) (string, error) {
	if file != ProvenFile {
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

func WriteMark(dir, file string, log *slog.Logger) {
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

func HasKVMBooted(dir string, log *slog.Logger) bool {
	return isMarked(dir, BootedFile, log) || isMarked(dir, ProvenFile, log)
}

// HasKVMHung reports whether KVM has hung a guest's kernel since the host booted, and has booted none.
func HasKVMHung(dir string, log *slog.Logger) bool {
	return isMarked(dir, HangFile, log) && !HasKVMBooted(dir, log)
}
