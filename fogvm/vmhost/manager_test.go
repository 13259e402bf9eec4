package vmhost

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestDeadVMIsRelaunchedWithBackoff(t *testing.T) {
	r := fakeRig(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", ready)
	for n := 2; n <= 3; n++ {
		if !r.cfg.Fake.Kill("web-0", "pulled the plug") {
			t.Fatal("not running")
		}
		m.await(t, r, "web-0", fmt.Sprintf("launched %d times", n), func(s vmspec.Status) bool { return ready(s) && s.Launches == n })
	}
}

func TestFailureIsShownUntilTheVMRunsAgain(t *testing.T) {
	r := fakeRig(t)
	starts := 0
	r.cfg.Fake.Script = func(vmspec.VM) FakeRun {
		if starts++; starts%2 == 0 {
			return FakeRun{ReadyAfter: time.Hour}
		}
		return FakeRun{}
	}
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", ready)
	r.cfg.Fake.Kill("web-0", "the guest's kernel panicked")
	m.await(t, r, "web-0", "starting again and showing why it failed", func(s vmspec.Status) bool {
		return s.Phase == vmspec.Launching && s.Launches == 2 && !s.AgentAt.IsZero() && s.Reason == "it starts again after a failure: the guest's kernel panicked"
	})
	if !r.cfg.Fake.Kill("web-0", "QEMU ended") {
		t.Fatal("not running")
	}
	m.await(t, r, "web-0", "ready with no failure reason", func(s vmspec.Status) bool { return ready(s) && s.Launches == 3 && s.Reason == "" })
	r.vm.Restart++
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "restarting with no failure reason", func(s vmspec.Status) bool { return s.Phase == vmspec.Launching && s.Launches == 4 && s.Reason == "" })
}

func TestFailedStartSaysWhyAndIsRetried(t *testing.T) {
	r := fakeRig(t)
	starts := 0
	r.cfg.Fake.Script = func(vmspec.VM) FakeRun {
		if starts++; starts < 3 {
			return FakeRun{StartError: errors.New("no room")}
		}
		return FakeRun{}
	}
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "failed with the start error as its reason", func(s vmspec.Status) bool { return s.Phase == vmspec.Failed && strings.Contains(s.Reason, "no room") })
	m.await(t, r, "web-0", "ready", ready)
}

func TestInvalidVMDoesNotHinderOthers(t *testing.T) {
	r := fakeRig(t)
	m := r.manage(t)
	bad := r.vm
	bad.ID, bad.VCPU = "bad-0", 0
	m.sync(t, bad, r.vm)
	m.await(t, r, "web-0", "ready", ready)
	if s, ok := m.status("bad-0"); !ok || s.Phase != vmspec.Failed || !strings.Contains(s.Reason, "vCPU") {
		t.Errorf("got %+v", s)
	}
	if err := m.Sync(context.Background(), []vmspec.VM{r.vm, r.vm}); err == nil {
		t.Error("Sync accepted two VMs with the same ID")
	}
}

// A mistake must not lose the disk, in this Manager or the next, nor block a stop or deletion.
func TestInvalidUpdateLeavesTheVMAlone(t *testing.T) {
	r := fakeRig(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	before := m.await(t, r, "web-0", "ready", ready)
	faulty := r.vm
	faulty.MemoryBytes, faulty.Restart = 64<<20, 1
	check := func(m *managed) {
		t.Helper()
		m.sync(t, faulty)
		s := m.await(t, r, "web-0", "ready and reporting the invalid update", func(s vmspec.Status) bool { return ready(s) && strings.Contains(s.Reason, "memory") })
		if !s.StartedAt.Equal(before.StartedAt) || s.Restart != before.Restart {
			t.Errorf("got %+v, was %+v", s, before)
		}
	}
	check(m)
	m.end(t)
	m = r.manage(t)
	check(m)
	m.sync(t, r.vm)
	if s := m.await(t, r, "web-0", "ready", ready); s.Reason != "" || !s.StartedAt.Equal(before.StartedAt) {
		t.Errorf("after a valid update, the VM still has a reason or was restarted: %+v", s)
	}
	check(m)
	faulty.Run = false
	m.sync(t, faulty)
	m.await(t, r, "web-0", "stopped", func(s vmspec.Status) bool { return s.Phase == vmspec.Stopped && s.Reason == "" })
	if _, err := os.Stat(filepath.Join(r.cfg.Dir, "web-0", rundir.DiskFile)); err != nil {
		t.Error(err)
	}
	faulty.Run = true
	m.sync(t, faulty)
	m.await(t, r, "web-0", "failed", func(s vmspec.Status) bool { return s.Phase == vmspec.Failed && strings.Contains(s.Reason, "memory") })
	m.sync(t)
	testwait.Until(t, r.patience, "the unlisted VM is removed", func() bool { return len(m.List()) == 0 })
}

func TestUnhealthyVMStaysUp(t *testing.T) {
	r := fakeRig(t)
	r.cfg.Fake.Script = func(vmspec.VM) FakeRun { return FakeRun{Unhealthy: "database is down"} }
	m := r.manage(t)
	m.sync(t, r.vm)
	s := m.await(t, r, "web-0", "unhealthy", func(s vmspec.Status) bool { return s.Phase == vmspec.Unhealthy })
	if s.Ready || s.Reason != "database is down" || s.Launches != 1 {
		t.Errorf("got %+v", s)
	}
}

// A formd that has not loaded its state yet must not stop running VMs.
func TestAdoptedVMsAreLeftAloneUntilTheFirstSync(t *testing.T) {
	r := fakeRig(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	before := m.await(t, r, "web-0", "ready", ready)
	m.end(t)
	again := r.manage(t)
	if s, ok := again.status("web-0"); !ok || !s.StartedAt.Equal(before.StartedAt) {
		t.Errorf("got %+v", s)
	}
	again.sync(t)
	testwait.Until(t, r.patience, "the unlisted VM is removed", func() bool { return len(again.List()) == 0 })
}

func TestUnknownLeftoversAreNotReused(t *testing.T) {
	r := fakeRig(t)
	stray := filepath.Join(r.cfg.Dir, "web-0", "upper")
	must(t, os.MkdirAll(stray, 0o700))
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", ready)
	if _, err := os.Stat(stray); !os.IsNotExist(err) {
		t.Errorf("the leftover folder of an unknown incarnation was not removed: %v", err)
	}
}

func TestNewRefuses(t *testing.T) {
	good := fakeRig(t).cfg
	for name, change := range map[string]func(*Config){
		"no logger":      func(c *Config) { c.Logger = nil },
		"no dir":         func(c *Config) { c.Dir = "" },
		"unknown driver": func(c *Config) { c.Driver = "xen" },
		"no shim":        func(c *Config) { c.Driver = DriverQEMU },
		"unknown accel": func(c *Config) {
			c.Driver, c.Accel, c.ShimCommand, c.GuestBinary = DriverQEMU, "hvf", []string{"x"}, "y"
		},
	} {
		c := good
		change(&c)
		if _, err := New(c); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// After any sequence of Syncs, crashes and Manager restarts, the VMs match the last Sync.
func TestConverges(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		dir, err := os.MkdirTemp(t.TempDir(), "")
		if err != nil {
			rt.Fatal(err)
		}
		r := fakeRig(t)
		r.cfg.Dir, r.cfg.Backoff = dir, time.Millisecond
		m := r.manage(t)
		defer func() { m.end(t) }()
		wish := map[string]vmspec.VM{}
		for range rapid.IntRange(1, 8).Draw(rt, "steps") {
			id := rapid.SampledFrom([]string{"a-0", "b-0", "c-1"}).Draw(rt, "id")
			vm, wanted := wish[id]
			if !wanted {
				vm = r.vm
				vm.ID = id
			}
			switch rapid.IntRange(0, 6).Draw(rt, "what") {
			case 0:
				delete(wish, id)
			case 1:
				vm.Run = !vm.Run
				wish[id] = vm
			case 2:
				vm.Incarnation += "x"
				wish[id] = vm
			case 3:
				vm.Restart++
				wish[id] = vm
			case 4:
				r.cfg.Fake.Kill(id, "crash")
			case 5:
				m.end(t)
				m = r.manage(t)
			default:
				wish[id] = vm
			}
			var list []vmspec.VM
			for _, v := range wish {
				list = append(list, v)
			}
			m.sync(t, list...)
		}
		matches := func() bool {
			list := m.List()
			if len(list) != len(wish) {
				return false
			}
			for _, s := range list {
				v, ok := wish[s.ID]
				if !ok || s.Incarnation != v.Incarnation || s.Restart != v.Restart || v.Run != ready(s) || !v.Run && s.Phase != vmspec.Stopped {
					return false
				}
			}
			return true
		}
		deadline := time.Now().Add(10 * time.Second)
		for !matches() {
			if time.Now().After(deadline) {
				rt.Fatalf("wish %+v\nlist %+v", wish, m.List())
			}
			time.Sleep(time.Millisecond)
		}
	})
}
