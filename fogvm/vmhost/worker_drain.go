package vmhost

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
)

// sshPort's connections last for hours, so a release does not wait for them.
const sshPort = 22

// openConns counts the TCP connections into one run of a VM.
type openConns struct {
	mu      sync.Mutex
	count   int
	refuses bool          // the VM is about to stop
	ended   chan struct{} // gets a value when a connection ends; buffered
}

func newOpenConns() *openConns { return &openConns{ended: make(chan struct{}, 1)} }

func (o *openConns) tryAdd() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.refuses {
		o.count++
	}
	return !o.refuses
}

func (o *openConns) remove() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.count--
	wakeup.Send(o.ended)
}

// drain refuses new connections, and waits for the others to end, at most for limit.
func (o *openConns) drain(ctx context.Context, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for ctx.Err() == nil {
		o.mu.Lock()
		o.refuses = true
		idle := o.count == 0
		o.mu.Unlock()
		if idle {
			return
		}
		wakeup.Wait(ctx, o.ended)
	}
}

type countedConn struct {
	net.Conn
	remove func()
}

func (c countedConn) Close() error {
	defer c.remove()
	return c.Conn.Close()
}

func (c countedConn) CloseWrite() error { return guestnet.CloseWrite(c.Conn) }

// openStream sends a request to the worker's VM, and counts a connection for beginStop.
func (w *worker) openStream(ctx context.Context, req shimwire.Request) (net.Conn, error) {
	w.mu.Lock()
	inst, conns := w.inst, w.conns
	w.mu.Unlock()
	counts := req.Op == shimwire.OpDial && req.Port != sshPort
	if inst == nil || counts && !conns.tryAdd() {
		return nil, fmt.Errorf("%s: %w", w.id, ErrNotRunning)
	}
	req.Sleep = w.sleepRule()
	c, err := inst.open(ctx, req)
	switch {
	case !counts:
		return c, err
	case err != nil:
		conns.remove()
		return nil, err
	}
	return countedConn{c, sync.OnceFunc(conns.remove)}, nil
}

// beginStop reports that the VM stops. Before a release, it lets running requests finish: many apps
// exit at their stop signal without answering those.
func (w *worker) beginStop(ctx context.Context) {
	w.updateStatus(func(st *vmspec.Status) { st.Phase, st.Ready = vmspec.Stopping, false })
	if limit := w.drainTime; limit > 0 {
		w.drainTime = 0
		w.conns.drain(ctx, limit)
	}
}

// CutStopShort kills a VM that Sync has asked to stop and that has not ended yet, and likewise the VM
// beside it. It leaves other VMs alone.
func (m *Manager) CutStopShort(ctx context.Context, id string) (err error) {
	m.mu.Lock()
	workers := []*worker{m.workers[id], m.nextWorkers[id]}
	m.mu.Unlock()
	for _, w := range workers {
		if w == nil {
			continue
		}
		w.mu.Lock()
		inst, stops := w.inst, w.status.Phase == vmspec.Stopping
		w.mu.Unlock()
		if inst != nil && stops {
			err = errors.Join(err, inst.stop(ctx, true))
		}
	}
	return err
}
