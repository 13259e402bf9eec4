package fogvm

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
)

// The fallback lasts until the host reboots, and does not apply if the operator requires KVM.
func TestFallsBackToEmulationAfterKVMHangsAGuest(t *testing.T) {
	for _, tt := range []struct{ asked, want string }{{"auto", "tcg"}, {"", "tcg"}, {"kvm", "kvm"}} {
		vms := t.TempDir()
		q := &qemuHypervisor{cfg: Config{Dir: vms, Accel: tt.asked}, log: slog.New(slog.DiscardHandler), accelName: "kvm"}
		if got, warning := q.accelerator(); got != "kvm" || warning != "" {
			t.Errorf("%q: at first %s, %q", tt.asked, got, warning)
		}
		s := &shim{dir: filepath.Join(vms, "web-0"), log: q.log, watchers: map[chan struct{}]struct{}{}}
		must(t, os.Mkdir(s.dir, 0o700))
		s.spec.Accel, s.spec.MayEmulate = "kvm", q.mayEmulate()
		s.fallBackToEmulation()
		if s.spec.Accel != tt.want {
			t.Errorf("accelerator %q requested: the hung guest continues with %s", tt.asked, s.spec.Accel)
		}
		if got, _ := q.accelerator(); got != "kvm" {
			t.Errorf("%q: a guest that has not booted at all makes the next one use %s", tt.asked, got)
		}
		s.recordBoot()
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
	q := &qemuHypervisor{cfg: Config{Dir: vms}, log: slog.New(slog.DiscardHandler), accelName: "kvm"}
	newShim := func(id string) *shim {
		must(t, os.Mkdir(filepath.Join(vms, id), 0o700))
		return &shim{dir: filepath.Join(vms, id), log: q.log, spec: shimSpec{Accel: "kvm", MayEmulate: true}}
	}
	early, good, late := newShim("early"), newShim("good"), newShim("late")
	early.fallBackToEmulation()
	early.recordBoot()
	good.recordBoot()
	late.fallBackToEmulation()
	if next, _ := q.accelerator(); next != "kvm" || late.spec.Accel != "kvm" {
		t.Errorf("the slow guest continues with %s, and the next one gets %s", late.spec.Accel, next)
	}
}
