package vmhost

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// failing returns a fault that fails op the first n times.
func failing(op string, n int32) func(string, string) error {
	var left atomic.Int32
	left.Store(n)
	return func(o, _ string) error {
		if o == op && left.Add(-1) >= 0 {
			return context.DeadlineExceeded
		}
		return nil
	}
}

// If the Manager misses a VM at first, or loses contact, it adopts the VM without a reboot.
func TestSlowShimIsNotRebooted(t *testing.T) {
	t.Run("when a Manager starts", func(t *testing.T) {
		r := fakeRig(t)
		m := r.manage(t)
		m.sync(t, r.vm)
		before := m.await(t, r, "web-0", "ready", ready)
		m.end(t)
		r.cfg.Fake.fault = failing("adopt", 3)
		m = r.manage(t)
		if s, ok := m.status("web-0"); !ok || s.Incarnation != r.vm.Incarnation || s.Phase == vmspec.Stopped {
			t.Errorf("the new Manager lists the running VM as missing, stopped or changed: %+v", s)
		}
		m.sync(t, r.vm)
		if s := m.await(t, r, "web-0", "ready", ready); !s.StartedAt.Equal(before.StartedAt) || s.Launches != 0 {
			t.Errorf("rebooted: %+v, was %+v", s, before)
		}
	})
	t.Run("when the event stream breaks", func(t *testing.T) {
		r := fakeRig(t)
		m := r.manage(t)
		m.sync(t, r.vm)
		before := m.await(t, r, "web-0", "ready", ready)
		m.end(t)
		var adopts, watches atomic.Int32
		r.cfg.Fake.fault = func(op, _ string) error {
			// New adopts and looks once, then Run watches.
			if n := adopts.Load(); op == "watch" && watches.Add(1) == 1 || op == "adopt" && adopts.Add(1) > 1 && n < 3 {
				return errors.New("broken")
			}
			return nil
		}
		m = r.manage(t)
		m.sync(t, r.vm)
		var restarts int
		s := m.await(t, r, "web-0", "seen again", func(s vmspec.Status) bool {
			restarts++
			for _, vm := range r.cfg.Fake.vms {
				vm.updateStatus(func(s *vmspec.Status) { s.Restarts = restarts })
			}
			return ready(s) && s.Restarts > 0 && adopts.Load() > 3
		})
		if !s.StartedAt.Equal(before.StartedAt) || s.Launches != 0 {
			t.Errorf("rebooted: %+v, was %+v", s, before)
		}
	})
	t.Run("when the VM must stop", func(t *testing.T) {
		r := fakeRig(t)
		m := r.manage(t)
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "ready", ready)
		m.end(t)
		r.cfg.Fake.fault = failing("adopt", 2)
		m = r.manage(t)
		r.vm.Run = false
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "stopped", func(s vmspec.Status) bool { return s.Phase == vmspec.Stopped })
		if r.cfg.Fake.Kill("web-0", "") {
			t.Error("the VM is reported as stopped but is still running")
		}
	})
}

// Only a missing definition means that the disk's identity is unknown.
func TestUnreadableDefinitionKeepsTheDisk(t *testing.T) {
	for name, spoil := range map[string]func(path string) error{
		"torn":         func(path string) error { return os.WriteFile(path, []byte(`{"vm":{"id":`), 0o600) },
		"empty":        func(path string) error { return os.Truncate(path, 0) },
		"not readable": func(path string) error { return errors.Join(os.Remove(path), os.Mkdir(path, 0o700)) },
	} {
		t.Run(name, func(t *testing.T) {
			r := fakeRig(t)
			r.vm.DiskBytes = vmspec.MinDisk
			m := r.manage(t)
			m.sync(t, r.vm)
			m.await(t, r, "web-0", "ready", ready)
			m.end(t)
			definition, disk := filepath.Join(r.cfg.Dir, "web-0", rundir.SpecFile), filepath.Join(r.cfg.Dir, "web-0", rundir.DiskFile)
			saved, err := os.ReadFile(definition)
			must(t, errors.Join(err, spoil(definition), os.WriteFile(disk, []byte("precious"), 0o600), os.Truncate(disk, vmspec.MinDisk)))
			m = r.manage(t)
			m.sync(t, r.vm)
			if s, _ := m.status("web-0"); !ready(s) {
				t.Errorf("the VM is not ready: %+v", s)
			}
			r.cfg.Fake.Kill("web-0", "crash")
			m.await(t, r, "web-0", "failed", func(s vmspec.Status) bool {
				return s.Phase == vmspec.Failed && strings.Contains(s.Reason, rundir.SpecFile)
			})
			if data, err := os.ReadFile(disk); !strings.HasPrefix(string(data), "precious") {
				t.Fatalf("disk: %.20q, %v", data, err)
			}
			must(t, os.WriteFile(definition+".mended", saved, 0o600))
			// The definition must not be missing for a moment, because the worker would set the disk aside.
			must(t, unix.Renameat2(unix.AT_FDCWD, definition+".mended", unix.AT_FDCWD, definition, unix.RENAME_EXCHANGE))
			m.await(t, r, "web-0", "ready", ready)
			if data, err := os.ReadFile(disk); !strings.HasPrefix(string(data), "precious") {
				t.Errorf("disk: %.20q, %v", data, err)
			}
			m.end(t)
			if err := spoil(definition); err != nil {
				t.Fatal(err)
			}
			m = r.manage(t)
			m.sync(t)
			testwait.Until(t, r.patience, "the unlisted VM is removed", func() bool { return len(m.List()) == 0 })
		})
	}
}

func TestSlowShimsAreAdoptedConcurrently(t *testing.T) {
	const n = 4
	r := fakeRig(t)
	m := r.manage(t)
	var vms []vmspec.VM
	for i := range n {
		r.vm.ID = fmt.Sprintf("web-%d", i)
		vms = append(vms, r.vm)
	}
	m.sync(t, vms...)
	for _, vm := range vms {
		m.await(t, r, vm.ID, "ready", ready)
	}
	m.end(t)
	var met sync.WaitGroup
	met.Add(n)
	all := make(chan struct{})
	go func() {
		met.Wait()
		close(all)
	}()
	r.cfg.Fake.fault = func(op, _ string) error {
		if op != "adopt" {
			return nil
		}
		met.Done()
		select {
		case <-all:
			return nil
		case <-time.After(r.patience):
			return errors.New("looked at alone")
		}
	}
	m = r.manage(t)
	for _, s := range m.List() {
		if !ready(s) {
			t.Errorf("%+v", s)
		}
	}
}

// A guest ends up with the keys of the last Sync, even after a failed send or a change of Manager.
func TestRevokedKeyDoesNotComeBack(t *testing.T) {
	r := fakeRig(t)
	m := r.manage(t)
	wish := func(key string) {
		t.Helper()
		r.vm.Guest.SSHKeys = []string{key}
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "ready", ready)
		testwait.Until(t, r.patience, key+" authorised", func() bool { return slices.Equal(r.cfg.Fake.authorizedKeys("web-0"), r.vm.Guest.SSHKeys) })
	}
	wish("A")
	wish("B")
	m.end(t)
	m = r.manage(t)
	wish("A")
	m.end(t)
	r.cfg.Fake.fault = failing("authorize", 3)
	m = r.manage(t)
	wish("C")
	if s, _ := m.status("web-0"); s.Launches != 0 {
		t.Errorf("rebooted: %+v", s)
	}
}

// A VM's status stream also ends when its Manager does.
func TestManagerExitIsNotAVMFailure(t *testing.T) {
	r := fakeRig(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	before := m.await(t, r, "web-0", "ready", ready)
	m.end(t)
	r.cfg.Fake.fault = failing("adopt", 9)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	w := m.workers["web-0"]
	w.onWatchEnded(ctx)
	if w.currentVM() == nil || w.unsure || w.currentStatus() != before {
		t.Errorf("unsure %v, %+v, was %+v", w.unsure, w.currentStatus(), before)
	}
}

func (f *Fake) authorizedKeys(id string) []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, vm := range f.vms {
		if vm.vm.ID == id {
			vm.mu.Lock()
			defer vm.mu.Unlock()
			return vm.vm.Guest.SSHKeys
		}
	}
	return nil
}

// A VM has the secrets of the last Sync that included them, even after a failed send or a change of
// Manager. A Sync with nil secrets removes none.
func TestSecretsReachTheVM(t *testing.T) {
	r := fakeRig(t)
	m := r.manage(t)
	wish := func(secrets []guestwire.Secret, want string) {
		t.Helper()
		r.vm.Secrets = secrets
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "ready", ready)
		testwait.Until(t, r.patience, "secret "+want, func() bool {
			got := r.cfg.Fake.Secrets("web-0")
			return want == "" && len(got) == 0 || len(got) == 1 && string(got[0].Value) == want
		})
	}
	one := func(v string) []guestwire.Secret { return []guestwire.Secret{{Name: "DB", Value: []byte(v)}} }
	wish(one("a"), "a")
	wish(one("b"), "b")
	m.end(t)
	m = r.manage(t)
	wish(nil, "b")
	wish(one("a"), "a")
	m.end(t)
	r.cfg.Fake.fault = failing(shimwire.OpSecrets, 3)
	m = r.manage(t)
	wish(one("c"), "c")
	wish([]guestwire.Secret{}, "")
	if s, _ := m.status("web-0"); s.Launches != 0 {
		t.Errorf("rebooted: %+v", s)
	}
}
