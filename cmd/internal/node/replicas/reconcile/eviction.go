package reconcile

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/wakeup"
)

// A VM that this node must no longer run has evictionGrace to shut down, whatever its stop timeout is. The
// owner chooses that timeout, so an abuser would choose a long one. And no standby can take over meanwhile.
const (
	evictionGrace = 3 * time.Second
	evictionRetry = 250 * time.Millisecond
)

// evictions switches off the VMs that this node must no longer run. Only the loop uses its maps.
type evictions struct {
	cancel  map[string]context.CancelFunc // by VM ID
	leaving map[string]bool               // VMs, by ID, whose owner has let them hand over in their own time
	running sync.WaitGroup
}

// updateEvictions starts an eviction for each VM that needs one, and ends the others. An eviction
// outlasts the deletion of its instance.
func (r *Reconciler) updateEvictions(ctx context.Context, w world.World) {
	if r.cfg.CutStopShort == nil {
		return
	}
	e := &r.evictions
	next, leaving := map[string]context.CancelFunc{}, map[string]bool{}
	for _, vm := range r.cfg.VMs.List() {
		if !IsActive(&vm) {
			continue
		}
		cancel, evicts := e.cancel[vm.ID]
		instance, _, _ := strings.Cut(vm.ID, "-")
		if s := findSpec(w, instance); s != nil {
			leaving[vm.ID] = slices.Contains(s.Leaving, r.cfg.Self) || e.leaving[vm.ID] && !w.MayRun(s, r.cfg.Self)
			evicts = r.mustEvict(w, s, leaving[vm.ID])
		} else if owner, err := stmt.ParseKey(vm.OwnerKey); err == nil && !evicts { // the VM of a deleted instance
			evicts = r.mustEvict(w, &appspec.Spec{ID: instance, Owner: owner}, false)
		}
		if !evicts {
			continue
		}
		if cancel == nil {
			cancel = r.startEviction(ctx, vm.ID)
		}
		next[vm.ID] = cancel
	}
	for id, cancel := range e.cancel { // any order: entries are independent
		if next[id] == nil {
			cancel()
		}
	}
	e.cancel, e.leaving = next, leaving
}

// mustEvict reports whether this node's VMs of s must end at once. wasLeaving is true after an ordinary
// change of hosts, which may end the node's rights while a VM without copies still shuts down. A VM with
// copies has stopped by then, unless the owner has dropped the node without waiting.
func (r *Reconciler) mustEvict(w world.World, s *appspec.Spec, wasLeaving bool) bool {
	if r.cfg.Refuses != nil {
		if _, refused := r.cfg.Refuses(s); refused {
			return true
		}
	}
	switch {
	case r.cfg.Accepts != nil && !r.cfg.Accepts(s.Owner):
		return true
	case len(s.Operators) == 0 || w.MayRun(s, r.cfg.Self):
		return false
	}
	return s.HasCopies() || !wasLeaving && w.HasLostVouch(s, r.cfg.Self)
}

// startEviction tries until it is cancelled, because the VM may not have begun to stop yet.
func (r *Reconciler) startEviction(ctx context.Context, id string) context.CancelFunc {
	ctx, cancel := context.WithCancel(ctx)
	r.evictions.running.Go(func() {
		for pause, warned := evictionGrace, false; wakeup.Sleep(ctx, pause); pause = evictionRetry {
			if err := r.cfg.CutStopShort(ctx, id); err != nil && ctx.Err() == nil && !warned {
				r.log.Warn("cannot switch off a VM that this node must no longer run; trying again", "vm", id, "err", err)
				warned = true
			}
		}
	})
	return cancel
}

// IsActive reports whether a VM, or the one beside it, runs or is about to.
func IsActive(vm *vmspec.Status) bool {
	return vm != nil && (vm.Phase != vmspec.Stopped && (vm.Phase != vmspec.Failed || vm.PID != 0) || IsActive(vm.Next))
}
