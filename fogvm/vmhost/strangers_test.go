package vmhost

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestShimOfAReleaseIsAGapInTheLog(t *testing.T) {
	t.Parallel()
	r, events := fakeRig(t).limited(t, generous), make(chan Event, 1)
	r.cfg.OnEvent = func(e Event) { events <- e }
	l, err := shimwire.ListenIn(r.cfg.Dir, shimwire.Socket)
	must(t, err)
	var parts sync.WaitGroup
	defer parts.Wait()
	defer l.Close()
	parts.Go(func() {
		if c, err := l.Accept(); err == nil {
			defer c.Close()
			if line := shimwire.NewConn(c); line.ReadLine(new(shimwire.Request)) == nil {
				_ = line.WriteLine(shimwire.Reply{Error: `unknown operation "limits"`}) // without it, no event comes
			}
		}
	})
	q := &qemuHypervisor{log: r.cfg.Logger, sharer: newSharer(r.cfg)}
	w := &worker{m: &Manager{cfg: r.cfg}, id: r.vm.ID, status: vmspec.Status{StartedAt: time.Now().Add(-time.Hour)}}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	parts.Go(func() { q.newHandle(r.cfg.Dir, vmspec.Spec{VM: r.vm}).followLimits(ctx, ctx, w) })
	testwait.Until(t, r.patience, "the log names the guest", func() bool {
		found, err := r.cfg.Strangers.Flows.Find(ctx, flowlog.Query{Port: 1, At: time.Now().Add(-30 * time.Minute)})
		must(t, err)
		return len(found.Gaps) == 2 && found.Gaps[1].Cause == flowlog.OlderShim && found.Gaps[1].Guest.VM == r.vm.ID
	})
	if e := <-events; e.Kind != NotLimited || e.ID != r.vm.ID {
		t.Errorf("the event is %+v", e)
	}
}
