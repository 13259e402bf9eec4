package vmhost

import (
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/internal/vmspec"
)

// The fallback lasts until the host reboots, and does not apply if the operator requires KVM.
func TestFallsBackToEmulationAfterKVMHangsAGuest(t *testing.T) {
	for _, tt := range []struct{ asked, want string }{{"auto", "tcg"}, {"", "tcg"}, {"kvm", "kvm"}} {
		vms := t.TempDir()
		q := &qemuHypervisor{cfg: Config{Dir: vms, Accel: tt.asked}, log: slog.New(slog.DiscardHandler), accel: accelChoice{name: "kvm"}}
		if got, warning := q.accelerator(); got != "kvm" || warning != "" {
			t.Errorf("%q: at first %s, %q", tt.asked, got, warning)
		}
		k := testKeeper(t, filepath.Join(vms, "web-0"))
		k.spec.Accel, k.spec.MayEmulate = "kvm", q.mayEmulate()
		s := &shim{keeper: k.answer, log: q.log}
		s.fallBackToEmulation()
		if s.status.Accel != tt.want {
			t.Errorf("accelerator %q requested: the hung guest continues with %s", tt.asked, s.status.Accel)
		}
		if got, _ := q.accelerator(); got != "kvm" {
			t.Errorf("%q: a guest that has not booted at all makes the next one use %s", tt.asked, got)
		}
		k.recordBoot()
		if got, warning := q.accelerator(); got != tt.want || (warning != "") != (tt.want == "tcg") {
			t.Errorf("accelerator %q requested: the next guest gets %s, warning %q", tt.asked, got, warning)
		}
		if tt.want != "tcg" {
			continue
		}
		must(t, os.WriteFile(filepath.Join(vms, hangFile), []byte("another boot\n"), 0o600))
		if got, _ := q.accelerator(); got != "kvm" {
			t.Errorf("%q: after a reboot %s", tt.asked, got)
		}
	}
}

func TestSlowGuestDoesNotCountAgainstAKVMThatBootsOthers(t *testing.T) {
	vms := t.TempDir()
	q := &qemuHypervisor{cfg: Config{Dir: vms}, log: slog.New(slog.DiscardHandler), accel: accelChoice{name: "kvm"}}
	newKeeper := func(id string) *keeper {
		return &keeper{dir: filepath.Join(vms, id), log: q.log, spec: vmspec.Spec{Accel: "kvm", MayEmulate: true}}
	}
	early, good, late := newKeeper("early"), newKeeper("good"), newKeeper("late")
	early.fallBackToEmulation()
	early.recordBoot()
	good.recordBoot()
	must(t, os.WriteFile(filepath.Join(vms, bootedFile), []byte("an earlier boot\n"), 0o600))
	slow := late.fallBackToEmulation()
	if next, _ := q.accelerator(); next != "kvm" || slow != "kvm" {
		t.Errorf("the slow guest continues with %s, and the next one gets %s", slow, next)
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
		writeMark(q.cfg.Dir, provenFile, q.log)
		want(launch.ErrKVMSilent, "kvm")
	})
}
