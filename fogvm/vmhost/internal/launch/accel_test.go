package launch

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/tools"
)

func TestDetectAccel(t *testing.T) {
	broken := errors.New("/dev/kvm cannot run a VM: MSR")
	for _, c := range []struct {
		want    string
		try     error
		accel   string
		warning string // a substring
		fails   bool
	}{
		{"auto", nil, "kvm", "", false},
		{"", nil, "kvm", "", false},
		{"kvm", nil, "kvm", "", false},
		{"tcg", nil, "tcg", "", false},
		{"auto", fs.ErrNotExist, "tcg", "no /dev/kvm", false},
		{"auto", fs.ErrPermission, "tcg", "usermod -aG kvm", false},
		{"auto", errKVMDenied, "tcg", "chgrp kvm /dev/kvm", false},
		{"auto", broken, "tcg", "MSR", false},
		{"kvm", fs.ErrNotExist, "", "", true},
		{"kvm", broken, "", "", true},
		{"xen", nil, "", "", true},
	} {
		accel, warning, err := DetectAccel(c.want, func() error { return c.try })
		if accel != c.accel || !strings.Contains(warning, c.warning) || (warning == "") != (c.warning == "") || (err != nil) != c.fails {
			t.Errorf("detectAccel(%q) after %v = %q, %q, %v", c.want, c.try, accel, warning, err)
		}
	}
}

// The test uses TCG, which every host has.
func TestProbeROM(t *testing.T) {
	for arch, b := range boards {
		t.Run(arch, func(t *testing.T) {
			qemu, err := exec.LookPath(tools.QEMU(arch).Name)
			if err != nil {
				t.Skip("QEMU is not installed; scripts/setup.sh test installs it")
			}
			rom := filepath.Join(t.TempDir(), "rom")
			must(t, os.WriteFile(rom, b.probeROM(), 0o600))
			cmd := exec.Command(qemu, b.probeArgv("tcg", rom)...)
			out, err := cmd.CombinedOutput()
			if cmd.ProcessState.ExitCode() != b.probeDone {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
}

// must ends the test if a step of its set-up has failed.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
