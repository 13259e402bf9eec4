package vmhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/fence"
)

// syncRules gives a running VM its fence, and its rule for sleep.
func (w *worker) syncRules(ctx context.Context, want vmspec.VM) error {
	err := syncRule(ctx, w, &w.fence, want.Fence, shimwire.Request{Op: shimwire.OpFence, Fence: want.Fence})
	if err != nil || !want.Run {
		return err
	}
	return syncRule(ctx, w, &w.sleep, want.Sleep, shimwire.Request{Op: shimwire.OpSleep, Sleep: want.Sleep})
}

// syncRule sends req unless the VM has the rule. If the shim refuses, the VM stops, and then starts with the rule.
func syncRule[R fence.Fence | sleep.Rule](ctx context.Context, w *worker, has *atomic.Pointer[R], want R, req shimwire.Request) error {
	var none R
	if known := has.Load(); known != nil && *known == want || w.currentVM() == nil {
		return nil
	}
	err := w.currentVM().call(ctx, req)
	w.hasOutdatedShim = w.hasOutdatedShim || errors.Is(err, shimwire.ErrUnknownOp)
	switch {
	case err != nil && (errors.Is(err, ErrNotRunning) || errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil):
		return fmt.Errorf("set the %s: %w", req.Op, err)
	case err != nil && want != none:
		w.m.log.Info("the VM stops, because it cannot get a rule while it runs", "instance", w.id, "reason", err)
		return w.stopVM(ctx)
	}
	has.Store(&want)
	return nil
}

// mustReplaceShim reports whether the running VM must restart now, because its shim is from before version bac285a6. A VM
// outlives upgrades, so a node of that version may still have such a shim. Only those shims lack OpFence, which
// syncRules sends to every adopted VM.
//
// A guest that is paused, or whose flushes wait for a standby, cannot shut down and would lose its unsaved writes. The
// restart waits for such a guest.
func (w *worker) mustReplaceShim() bool {
	code := w.currentStatus().Why.Code
	return w.hasOutdatedShim && code != codes.Paused && code != codes.AwaitsCopy
}

// sleepRule returns that of the running VM.
func (w *worker) sleepRule() sleep.Rule { return *cmp.Or(w.sleep.Load(), new(sleep.Rule)) }

func (w *worker) hasFence(want fence.Fence) bool {
	has := w.fence.Load()
	return has != nil && *has == want || w.currentVM() == nil
}

// Enforces reports whether each running VM of an instance has a fence.
func (m *Manager) Enforces(instance string, f fence.Fence) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !slices.ContainsFunc(m.allWorkers(), func(w *worker) bool { return strings.HasPrefix(w.id, instance+"-") && !w.hasFence(f) })
}
