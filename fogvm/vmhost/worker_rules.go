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
	switch err := w.currentVM().call(ctx, req); {
	case err != nil && (errors.Is(err, ErrNotRunning) || errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil):
		return fmt.Errorf("set the %s: %w", req.Op, err)
	case err != nil && want != none:
		w.m.log.Info("the VM stops, because it cannot get a rule while it runs", "instance", w.id, "reason", err)
		return w.stopVM(ctx)
	}
	has.Store(&want)
	return nil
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
