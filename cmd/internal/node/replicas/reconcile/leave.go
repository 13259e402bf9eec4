package reconcile

import (
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// Departure is the fate of a copied replica whose host shuts down.
type Departure struct {
	Name string // of the instance
	Slot int
	To   stmt.Key // the node that runs it now; zero: none
}

// leaving is the state of [Reconciler.Leave].
type leaving struct {
	planned bool // a plan has known of it
	moving  int  // see plan.Output.Moving
}

// Leave hands this node's running copied replicas to other nodes. It returns when each one runs
// elsewhere or has no node to go to, or when ctx ends. Later plans go on handing over until Stay or the
// end of the process. Run must be running.
func (r *Reconciler) Leave(ctx context.Context) []Departure {
	held := r.runningCopies()
	state := &leaving{}
	r.mu.Lock()
	r.leaving = state
	r.mu.Unlock()
	r.Kick()
	for {
		r.mu.Lock()
		isBusy := !state.planned || state.moving > 0
		r.mu.Unlock()
		departures, isStarting := r.findDepartures(held)
		if len(held) == 0 || !r.Deciding() || !isBusy && !isStarting || !wakeup.Sleep(ctx, 100*time.Millisecond) {
			return departures
		}
	}
}

// Stay undoes Leave. Replicas that have moved do not come back.
func (r *Reconciler) Stay() {
	r.mu.Lock()
	r.leaving = nil
	r.mu.Unlock()
	r.Kick()
}

func (r *Reconciler) runningCopies() []crdt.Claim {
	w := r.WorldOf(r.cfg.View())
	return slices.DeleteFunc(slices.Clone(w.Own(r.cfg.Self)), func(c crdt.Claim) bool {
		s := findSpec(w, c.Instance)
		return s == nil || !s.HasCopies() || s.Phase == appspec.PhaseStopped || c.Slot >= s.Replicas
	})
}

// findDepartures tells where the replicas of the claims held run. isStarting is true while another node
// has taken one over, but has not started it. That node may need this node's vote until then.
func (r *Reconciler) findDepartures(held []crdt.Claim) (all []Departure, isStarting bool) {
	w, statuses := r.WorldOf(r.cfg.View()), r.copyStatus()
	for _, own := range held {
		s := findSpec(w, own.Instance)
		if s == nil {
			continue
		}
		d := Departure{Name: s.Name, Slot: own.Slot}
		holder := statuses[plan.Slot{Instance: own.Instance, Slot: own.Slot}].Holder
		isAwaited := !holder.IsZero() && holder != r.cfg.Self
		for _, c := range w.Claims[own.Instance] {
			switch {
			case c.Slot != own.Slot || c.Node == r.cfg.Self || c.Generation <= own.Generation:
			case c.Phase == crdt.ClaimFailed || c.Phase == crdt.ClaimStopped:
				isAwaited = false
			case c.StartedAt != 0:
				d.To, isAwaited = c.Node, false
			}
		}
		all, isStarting = append(all, d), isStarting || isAwaited
	}
	return all, isStarting
}
