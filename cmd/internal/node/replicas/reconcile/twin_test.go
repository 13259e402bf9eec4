package reconcile

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
)

// A copy of a host's data folder starts beside the host that runs a leased replica: the
// replica runs on there and nowhere else, and the copy gives way.
func TestCopyOfAHost(t *testing.T) {
	f := newFence(t)
	holder := f.serves("the replica runs", nil)
	holder.deciding(true)
	copied := &machine{t: t, hub: holder.hub, lib: holder.lib, dir: t.TempDir(), n: holder.n, key: holder.key, shelf: newFakeStore(holder.lib)}
	must(t, os.CopyFS(filepath.Join(copied.dir, "state"), os.DirFS(filepath.Join(holder.dir, "state"))))
	copied.start()
	t.Cleanup(copied.kill)
	within(t, 20*time.Second, "the copy yields to the original host", func() error {
		select {
		case <-copied.state.YieldedToTwin():
			return nil
		case <-holder.state.YieldedToTwin():
			return errors.New("it is the host")
		default:
			return errors.New("none does")
		}
	})
	within(t, 10*time.Second, "the host serves, and the copy makes no decisions", func() error {
		// A lease that is renewed late on a busy machine pauses the VM for a moment.
		if ready, executes := f.runs(holder); !ready || !executes {
			return errors.New("the host does not serve")
		}
		if copied.rec.Deciding() {
			return errors.New("the copy decides")
		}
		return nil
	})
	if n := len(copied.vms.List()); n != 0 {
		t.Errorf("the copied host runs %d VMs, want 0", n)
	}
	if holder.state.Twin() == "" || copied.state.Twin() == "" {
		t.Errorf("both hosts must report a twin: the original reports %q, the copy %q", holder.state.Twin(), copied.state.Twin())
	}
}

type heldVM struct {
	mu    sync.Mutex
	until time.Duration
}

func (v *heldVM) RunUntil(context.Context, string, time.Duration) error { return nil }

func (v *heldVM) Pause(context.Context, string) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.until = 0
	return nil
}

func (v *heldVM) List() []vmspec.Status {
	v.mu.Lock()
	defer v.mu.Unlock()
	return []vmspec.Status{{ID: "web-0", Leased: true, ShimPID: 1, HeldUntil: v.until}}
}

// A node that yields to a twin pauses its leased VMs without waiting for their leases to end.
func TestLeasedVMsPauseWhenTheNodeGivesWay(t *testing.T) {
	vm, yieldedToTwin := &heldVM{until: boottime.Now() + time.Hour}, make(chan struct{})
	view := crdt.NewState(network, stmt.Key{}, crdt.NewModel()).View()
	l, err := NewLeases(LeasesConfig{
		Streams: newHub().join(stmt.Key{}), View: func() *crdt.View { return view }, VMs: vm, Pause: vm.Pause, Dir: t.TempDir(),
		Ready: func() bool { return false }, YieldedToTwin: yieldedToTwin,
	})
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- l.Run(ctx) }()
	close(yieldedToTwin)
	within(t, 10*time.Second, "the VM pauses", func() error {
		if vm.List()[0].HeldUntil != 0 {
			return errors.New("it runs")
		}
		return nil
	})
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
