package fogvm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/internal/shimwire"
	"github.com/formthefog/formation/internal/protocol/fence"
)

// syncFence gives a running VM its fence. If the shim refuses, the VM stops, and then starts with the fence.
func (w *worker) syncFence(ctx context.Context, want fence.Fence) error {
	if w.hasFence(want) {
		return nil
	}
	err := w.currentVM().call(ctx, shimwire.Request{Op: shimwire.OpFence, Fence: want})
	switch {
	case err != nil && (errors.Is(err, ErrNotRunning) || errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil):
		return fmt.Errorf("set the fence: %w", err)
	case err != nil && !want.IsZero():
		w.m.log.Info("the VM stops, because it cannot get a fence while it runs", "instance", w.id, "reason", err)
		return w.stopVM(ctx)
	}
	w.fence.Store(&want)
	return nil
}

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
