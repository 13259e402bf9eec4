package vmhost

import (
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// startBeside runs the rig's VM, and a next VM beside it. It returns the next VM.
func startBeside(t *testing.T, r rig, m *managed) (next vmspec.VM, s vmspec.Status) {
	m.sync(t, r.vm)
	m.await(t, r, r.vm.ID, "ready", ready)
	both, next := r.vm, r.vm
	next.Incarnation, both.Next = "2", &next
	m.sync(t, both)
	return next, m.await(t, r, r.vm.ID, "two ready VMs", func(s vmspec.Status) bool { return ready(s) && s.Next != nil && ready(*s.Next) })
}

func echoes(c net.Conn) bool {
	_, err := io.WriteString(c, "ping")
	if err == nil {
		_, err = io.ReadFull(c, make([]byte, 4))
	}
	return err == nil
}

func TestNextVMGetsNewConnectionsWhileTheOldOneFinishesItsOwn(t *testing.T) {
	t.Parallel()
	r := fakeRig(t)
	m := r.manage(t)
	next, before := startBeside(t, r, m)
	old, err := m.Dial(t.Context(), "web-0", 80)
	must(t, err)

	m.sync(t, next)
	s := m.await(t, r, "web-0", "the old VM to drain", func(s vmspec.Status) bool { return s.Phase == vmspec.Stopping })
	fresh, err := m.Dial(t.Context(), "web-0", 80)
	must(t, err)
	defer fresh.Close()
	if before.Next.Serves || !s.Next.Serves || !echoes(old) || !echoes(fresh) {
		t.Fatalf("want both connections to work, and the next VM to serve only now: %+v", s.Next)
	}
	must(t, old.Close())
	s = m.await(t, r, "web-0", "one VM", func(s vmspec.Status) bool { return s.Next == nil })
	if !ready(s) || s.Incarnation != "2" || !s.StartedAt.Equal(before.Next.StartedAt) || !s.HasData {
		t.Errorf("want the next VM, without a restart: %+v", s)
	}
	if aside := m.AsideDisks(); len(aside) != 1 || aside[0].Incarnation != "1" {
		t.Errorf("set aside: %+v", aside)
	}
}

func TestVMThatMovesAwayFinishesItsConnections(t *testing.T) {
	t.Parallel()
	r := fakeRig(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, r.vm.ID, "ready", ready)
	open, err := m.Dial(t.Context(), r.vm.ID, 80)
	must(t, err)
	defer open.Close()
	m.sync(t)
	m.await(t, r, r.vm.ID, "the VM to drain", func(s vmspec.Status) bool { return s.Phase == vmspec.Stopping })
	for range 100 {
		if !echoes(open) {
			t.Fatal("the connection was cut")
		}
	}
}

func TestDiscardedNextVMLeavesTheOldOneAloneAndKeepsItsDisk(t *testing.T) {
	t.Parallel()
	r := fakeRig(t)
	m := r.manage(t)
	next, before := startBeside(t, r, m)
	fallback := r.vm
	fallback.IsFallback = true
	m.sync(t, fallback)
	if s := m.await(t, r, "web-0", "one VM", func(s vmspec.Status) bool { return s.Next == nil }); !ready(s) || !s.StartedAt.Equal(before.StartedAt) {
		t.Errorf("the old VM: %+v", s)
	}
	if aside := m.AsideDisks(); len(aside) != 1 || aside[0].VM != "web-0" || aside[0].Incarnation != next.Incarnation || aside[0].Why != WhyUndone {
		t.Fatalf("set aside: %+v", aside)
	}
	startBeside(t, r, m)
	if aside := m.AsideDisks(); len(aside) != 0 {
		t.Errorf("the next VM did not get its disk back: %+v", aside)
	}
}

func TestAnotherManagerFinishesTheSwitch(t *testing.T) {
	t.Parallel()
	for _, oldVMIsGone := range []bool{false, true} {
		r := fakeRig(t)
		m := r.manage(t)
		next, before := startBeside(t, r, m)
		m.end(t)
		if oldVMIsGone {
			dir := filepath.Join(r.cfg.Dir, "web-0")
			r.cfg.Fake.mu.Lock()
			delete(r.cfg.Fake.vms, dir)
			r.cfg.Fake.mu.Unlock()
			must(t, os.RemoveAll(dir))
		}
		m = r.manage(t)
		m.sync(t, next)
		if s := m.await(t, r, "web-0", "one VM", func(s vmspec.Status) bool { return s.Next == nil && ready(s) }); !s.StartedAt.Equal(before.Next.StartedAt) {
			t.Errorf("want the next VM, without a restart: %+v", s)
		}
	}
}

func TestVMThatLeavesTakesItsNextVMAlong(t *testing.T) {
	t.Parallel()
	r := fakeRig(t)
	m := r.manage(t)
	startBeside(t, r, m)
	m.sync(t)
	testwait.Until(t, time.Minute, "both disks to be set aside", func() bool { return len(m.AsideDisks()) == 2 })
}

func TestReleaseRefusesNewConnectionsWhileOpenOnesFinish(t *testing.T) {
	t.Parallel()
	conns := newOpenConns()
	conns.tryAdd()
	drained := make(chan struct{})
	go func() {
		defer close(drained)
		conns.drain(t.Context(), time.Hour)
	}()
	w := &worker{inst: &fakeVM{f: &Fake{}, running: t.Context()}, conns: conns}
	testwait.Until(t, time.Minute, "a refusal", func() bool {
		c, err := w.openStream(t.Context(), shimwire.Request{Op: shimwire.OpDial, Port: 80})
		if err == nil {
			must(t, c.Close())
		}
		return errors.Is(err, ErrNotRunning)
	})
	select {
	case <-drained:
		t.Fatal("the drain ended with a connection open")
	default:
	}
	conns.remove()
	<-drained
}
