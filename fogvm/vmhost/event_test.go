package vmhost

import (
	"context"
	"errors"
	"log/slog"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/launch"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// This covers the reasons that shims give, and those in stored states.
func TestShimReasonsMapToCauses(t *testing.T) {
	killed := exec.Command("sh", "-c", "kill -9 $$").Run()
	failed := exec.Command("sh", "-c", "exit 3").Run()
	for reason, want := range map[string]Cause{
		launch.DescribeExit(killed).Error():           CauseSignal,
		launch.DescribeExit(failed).Error():           CauseQEMU,
		"QEMU ended: signal: killed":                  CauseSignal,
		"QEMU ended":                                  CauseQEMU,
		"the guest's kernel panicked: Kernel panic":   CausePanic,
		"the guest powered itself off: level=ERROR x": CausePowerOff,
		"the guest did not come up within 10m0s":      CauseBoot,
		"the VM's shim died":                          CauseOther,
	} {
		if got := causeOf(codes.FromText(reason).Code); got != want {
			t.Errorf("%q: cause %s, want %s", reason, got, want)
		}
	}
	if codes.Of(launch.DescribeExit(killed)) != codes.VMKilled || codes.Of(launch.DescribeExit(failed)) != codes.QEMUEnded {
		t.Errorf("the codes are %q and %q", codes.Of(launch.DescribeExit(killed)), codes.Of(launch.DescribeExit(failed)))
	}
	if got := launch.DescribeExit(killed).Error(); got != "QEMU ended by SIGKILL" {
		t.Errorf("killed: %q", got)
	}
}

func TestStartsAndFailuresEmitEvents(t *testing.T) {
	events, fake := make(chan Event, 16), &Fake{}
	m, err := New(Config{Dir: t.TempDir(), Driver: DriverFake, Fake: fake, Backoff: time.Millisecond, Logger: slog.New(slog.DiscardHandler),
		OnEvent: func(e Event) { events <- e }})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- m.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	next := func(want EventKind, cause Cause) (e Event) {
		t.Helper()
		select {
		case e = <-events:
			if e.ID != "web-0" || e.Kind != want || e.Cause != cause || (e.Retry > 0) != (cause == CauseSignal) {
				t.Errorf("got %+v, want %s, %s", e, want, cause)
			}
		case <-time.After(time.Minute):
			t.Fatalf("no event arrived, want %s", want)
		}
		return e
	}
	vm := vmspec.VM{ID: "web-0", Incarnation: "1", Run: true, Kernel: "k", Initrd: "i", Lowers: []string{"l"},
		VCPU: 1, MemoryBytes: vmspec.MinMemory, DiskBytes: vmspec.MinDisk, Guest: guestwire.Config{Hostname: "web"},
		Secrets: []guestwire.Secret{{Name: "key", Value: []byte("1")}, {Name: "old", Value: []byte("1")}, {Name: "same", Value: []byte("1")}}}
	if err := m.Sync(ctx, []vmspec.VM{vm}); err != nil {
		t.Fatal(err)
	}
	next(Started, "")
	fake.Kill("web-0", "QEMU ended by SIGKILL")
	next(Ended, CauseSignal)
	next(Started, "")
	vm.Secrets = []guestwire.Secret{{Name: "key", Value: []byte("2")}, {Name: "new", Value: []byte("1")}, {Name: "same", Value: []byte("1")}}
	if err := m.Sync(ctx, []vmspec.VM{vm}); err != nil {
		t.Fatal(err)
	}
	if e := next(NewSecrets, ""); e.Reason != "key, new, old" {
		t.Errorf("changed secrets: %q", e.Reason)
	}
	vm.Run = false
	if err := m.Sync(ctx, []vmspec.VM{vm}); err != nil {
		t.Fatal(err)
	}
	next(Ended, CauseAsked)

	// The replica leaves this node, and returns to the disk that it left.
	must(t, errors.Join(disks.MarkData(filepath.Join(m.cfg.Dir, "web-0")), m.Sync(ctx, nil)))
	testwait.Until(t, time.Minute, "disk set aside", func() bool { return len(m.AsideDisks()) == 1 })
	vm.Run = true
	if err := m.Sync(ctx, []vmspec.VM{vm}); err != nil {
		t.Fatal(err)
	}
	if since, err := time.Parse(time.RFC3339, next(DiskRestored, "").Reason); err != nil || time.Since(since) > time.Hour {
		t.Errorf("the DiskRestored event has the time %v, want a recent one: %v", since, err)
	}
	next(Started, "")
}

// A guest that reboots itself stays under the same shim.
func TestRebootsEmitEvents(t *testing.T) {
	var told []EventKind
	m, err := New(Config{Dir: t.TempDir(), Driver: DriverFake, Fake: &Fake{}, Logger: slog.New(slog.DiscardHandler),
		OnEvent: func(e Event) { told = append(told, e.Kind) }})
	if err != nil {
		t.Fatal(err)
	}
	w := newWorker(m, "web-0")
	start := func(minute int) time.Time { return time.Unix(int64(minute)*60, 0) }
	for _, s := range []vmspec.Status{
		{ShimPID: 7, StartedAt: start(1)},
		{ShimPID: 7, StartedAt: start(2)}, // it hung, and its shim booted it again
		{ShimPID: 7, StartedAt: start(2), AgentAt: start(3), PID: 8},
		{ShimPID: 7, StartedAt: start(4)},
		{ShimPID: 7, StartedAt: start(4), AgentAt: start(5), PID: 9},
		{ShimPID: 10, StartedAt: start(6), PID: 11}, // its owner changed it
	} {
		w.applyStatus(s)
	}
	if len(told) != 1 || told[0] != Rebooted {
		t.Errorf("events %v, want one reboot", told)
	}
}
