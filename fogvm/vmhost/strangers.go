package vmhost

import (
	"context"
	"net/netip"
	"sync"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/limits"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

type (
	// StrangerRules limit the guests of strangers, and log their outgoing flows.
	StrangerRules = limits.Rules
	// Limits are the speeds and the closed ports of guests.
	Limits = limits.Limits
	// Rates are the amounts per second in Limits.
	Rates = limits.Rates
)

// newSharer returns nil without Config.Strangers.
func newSharer(cfg Config) *limits.Sharer {
	if cfg.Strangers == nil {
		return nil
	}
	return limits.NewSharer(*cfg.Strangers, func(vm string, to netip.AddrPort) {
		if cfg.OnEvent != nil {
			cfg.OnEvent(Event{ID: vm, Kind: PortBlocked, Reason: to.String()})
		}
	})
}

// limitsRetry is the pause before a shim gets a new stream for its limits.
const limitsRetry = 5 * time.Second

// followLimits connects the shim of every running VM to the Sharer, until ctx ends. A stream outlives its
// VM's place in a worker, because a shim sends its last flows when it ends.
func (m *Manager) followLimits(ctx context.Context) {
	q, ok := m.hyp.(*qemuHypervisor)
	if !ok || q.sharer == nil {
		return
	}
	var streams sync.WaitGroup
	defer streams.Wait()
	streams.Go(func() { q.sharer.Run(ctx) })
	followed := map[runningVM]context.CancelFunc{}
	for {
		m.mu.Lock()
		workers := m.allWorkers()
		m.mu.Unlock()
		current := map[runningVM]bool{}
		for _, w := range workers {
			shim, ok := w.currentVM().(*shimHandle)
			current[shim] = ok
			if ok && followed[shim] == nil {
				whileCurrent, cancel := context.WithCancel(ctx)
				followed[shim] = cancel
				streams.Go(func() { shim.followLimits(ctx, whileCurrent) })
			}
		}
		for shim, cancel := range followed { // any order: independent
			if !current[shim] {
				cancel()
				delete(followed, shim)
			}
		}
		if !wakeup.Wait(ctx, m.vmsChanged) {
			return
		}
	}
}

// followLimits opens streams until whileCurrent ends. Each lasts until the shim or ctx ends.
func (i *shimHandle) followLimits(ctx, whileCurrent context.Context) {
	defer panics.Contain(panics.Stream, nil)
	guest := flowlog.Guest{VM: i.vm.ID, Name: i.vm.Guest.Hostname, Owner: i.vm.OwnerKey}
	for {
		c, err := i.open(ctx, shimwire.Request{Op: shimwire.OpLimits})
		if err == nil {
			err = i.q.sharer.Follow(ctx, c, guest)
		}
		if err == nil {
			return
		}
		if !wakeup.Sleep(whileCurrent, limitsRetry) {
			return
		}
		i.q.log.Debug("the stream for a VM's limits has ended", "instance", guest.VM, "err", err)
	}
}
