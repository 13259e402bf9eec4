package vmhost

import (
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
)

// The fallback lasts until the host reboots, and does not apply if the operator requires KVM.
func TestFallsBackToEmulationAfterKVMHangsAGuest(t *testing.T) {
	for _, tt := range []struct{ asked, want string }{{"auto", "tcg"}, {"", "tcg"}, {"kvm", "kvm"}} {
		vms := t.TempDir()
		q := &qemuHypervisor{cfg: Config{Dir: vms, Accel: tt.asked}, log: slog.New(slog.DiscardHandler), accel: accelChoice{name: "kvm"}}
		if got, warning := q.accelerator(); got != "kvm" || warning != "" {
			t.Errorf("%q: at first %s, %q", tt.asked, got, warning)
		}
		if q.mayEmulate() != (tt.want == "tcg") {
			t.Errorf("%q: the keeper may emulate: %v", tt.asked, q.mayEmulate())
		}
		rundir.WriteMark(vms, rundir.HangFile, q.log)
		if got, warning := q.accelerator(); got != tt.want || (warning != "") != (tt.want == "tcg") {
			t.Errorf("accelerator %q requested: the next guest gets %s, warning %q", tt.asked, got, warning)
		}
		if tt.want != "tcg" {
			continue
		}
		must(t, os.WriteFile(filepath.Join(vms, rundir.HangFile), []byte("another boot\n"), 0o600))
		if got, _ := q.accelerator(); got != "kvm" {
			t.Errorf("%q: after a reboot %s", tt.asked, got)
		}
	}
}

func TestKVMIsTestedAgainUntilItWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &qemuHypervisor{cfg: Config{Dir: t.TempDir()}, log: slog.New(slog.DiscardHandler)}
		want := func(result error, accel string) {
			t.Helper()
			q.accel.try = func() error { return result }
			must(t, q.chooseAccel())
			if got, warning := q.accelerator(); got != accel || (warning == "") != (accel == "kvm") {
				t.Errorf("after %v: %s, %q; want %s", result, got, warning, accel)
			}
		}
		want(fs.ErrNotExist, "tcg")
		want(launch.ErrKVMSilent, "tcg")
		want(nil, "kvm")
		want(fs.ErrNotExist, "kvm")

		q.accel, q.cfg.Accel = accelChoice{}, "kvm" // a first start on a busy host
		want(launch.ErrKVMSilent, "kvm")

		q.accel, q.cfg.Accel = accelChoice{}, "" // a restart on a busy host
		rundir.WriteMark(q.cfg.Dir, rundir.ProvenFile, q.log)
		want(launch.ErrKVMSilent, "kvm")
	})
}
