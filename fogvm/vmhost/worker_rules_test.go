package vmhost

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestAFenceRestartsOnlyAVMWhoseShimRefusesIt(t *testing.T) {
	for launches, answer := range map[int]error{1: nil, 2: errors.New("unknown operation")} {
		r := small(t)
		r.cfg.Fake.fault = func(op, _ string) error { return map[string]error{shimwire.OpFence: answer}[op] }
		m := r.manage(t)
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "ready", ready)
		if m.Enforces("web", fence.Closed) {
			t.Error("the VM has a fence that nobody has set")
		}
		r.vm.Fence = fence.Closed
		m.sync(t, r.vm)
		testwait.Until(t, time.Minute, "a VM with the fence", func() bool {
			running := r.cfg.Fake.Ready()
			return len(running) == 1 && running[0].Fence == fence.Closed && m.Enforces("web", fence.Closed)
		})
		if got := m.List()[0].Launches; got != launches {
			t.Errorf("if the shim answers %v: %d launches", answer, got)
		}
	}
}

// adoptWithShim returns a second Manager of a VM with data. The VM's shim gives answer to the requests that came
// with version bac285a6. replaced counts the events of the kind ShimReplaced.
func adoptWithShim(t *testing.T, r *rig, answer error) (m *managed, replaced *atomic.Int32) {
	replaced = new(atomic.Int32)
	r.vm = withVolume(r.vm, vmspec.MinDisk)
	r.cfg.OnEvent = func(e Event) {
		if e.Kind == ShimReplaced {
			replaced.Add(1)
		}
	}
	r.cfg.Fake.fault = func(op, _ string) error {
		if replaced.Load() == 0 && (op == shimwire.OpFence || op == shimwire.OpSleep) {
			return answer
		}
		return nil
	}
	first := r.manage(t)
	first.sync(t, r.vm)
	first.await(t, *r, "web-0", "started", func(s vmspec.Status) bool { return s.ShimPID != 0 && (s.HasVolumes || r.vm.Leased) })
	first.end(t)
	m = r.manage(t)
	m.sync(t, r.vm)
	return m, replaced
}

// awaitRules waits until the worker has sent its rules, and has ended that step.
func awaitRules(t *testing.T, m *managed) {
	testwait.Until(t, time.Minute, "the shim to get its rules", func() bool { return m.Enforces("web", fence.Fence{}) })
	w, err := m.findWorker("web-0")
	must(t, err)
	must(t, w.runInLoop(t.Context(), func(context.Context) error { return nil }))
}

func TestAVMWithAShimFromBeforeBac285a6RestartsOnceWithItsDisks(t *testing.T) {
	r := small(t)
	dir := filepath.Join(r.cfg.Dir, "web-0")
	files := []string{filepath.Join(dir, rundir.DiskFile), filepath.Join(disks.VolumeDir(dir), rundir.DiskFile)}
	const words = "written during the shutdown"
	r.cfg.Fake.atEnd = func(string) {
		for _, file := range files {
			f, err := os.OpenFile(file, os.O_WRONLY, 0)
			if err == nil {
				_, err = f.WriteString(words)
			}
			if err := errors.Join(err, f.Close()); err != nil {
				t.Error(err)
			}
		}
	}
	m, replaced := adoptWithShim(t, &r, shimwire.ErrUnknownOp)
	m.await(t, r, "web-0", "restarted", func(s vmspec.Status) bool { return ready(s) && s.Launches == 1 })
	for _, file := range files {
		f, err := os.Open(file)
		must(t, err)
		got, err := io.ReadAll(io.LimitReader(f, int64(len(words))))
		if err := errors.Join(err, f.Close()); err != nil || string(got) != words {
			t.Errorf("%s begins with %q (%v)", file, got, err)
		}
	}
	awaitRules(t, m)
	m.end(t)

	m = r.manage(t)
	m.sync(t, r.vm)
	awaitRules(t, m)
	if now := m.List()[0]; now.Launches > 0 || replaced.Load() != 1 {
		t.Errorf("after %d events, the VM is %+v; want one restart", replaced.Load(), now)
	}
}

func TestAShimThatKnowsTheRulesIsNotReplaced(t *testing.T) {
	for _, answer := range []error{nil, errors.New("another refusal")} {
		r := small(t)
		m, replaced := adoptWithShim(t, &r, answer)
		awaitRules(t, m)
		if s := m.List()[0]; !ready(s) || s.Launches != 0 || replaced.Load() != 0 {
			t.Errorf("if the shim answers %v: %d events, and the VM is %+v", answer, replaced.Load(), s)
		}
	}
}

// A paused guest cannot shut down.
func TestTheRestartForAShimWaitsForTheLease(t *testing.T) {
	r := small(t)
	r.vm.Leased = true
	m, replaced := adoptWithShim(t, &r, shimwire.ErrUnknownOp)
	awaitRules(t, m)
	if s := m.List()[0]; s.Launches != 0 || s.ShimPID == 0 || replaced.Load() != 0 {
		t.Fatalf("the paused VM is %+v", s)
	}
	must(t, m.RunUntil(t.Context(), "web-0", boottime.Now()+time.Hour))
	m.await(t, r, "web-0", "restarted", func(s vmspec.Status) bool { return s.Launches == 1 && replaced.Load() == 1 })
}
