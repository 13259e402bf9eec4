package main

import (
	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	planworld "github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// placement implements api.Placement with package plan and this node's probes.
type placement struct {
	self   stmt.Key
	rec    *reconcile.Reconciler
	prober *reconcile.Prober
	worlds api.WorldCache
}

func newPlacement(self stmt.Key, rec *reconcile.Reconciler, prober *reconcile.Prober) *placement {
	return &placement{self: self, rec: rec, prober: prober, worlds: api.WorldCache{Build: rec.WorldOf, Verdicts: prober.Verdicts}}
}

func (p *placement) worldOf(v *crdt.View) planworld.World { return p.worlds.Of(v) }

func (p *placement) Status(v *crdt.View, s appspec.Spec) (word, reason string, code codes.Code) {
	return explain.StatusWithCode(p.worldOf(v), &s)
}

func (p *placement) Claims(v *crdt.View, instance string) []crdt.Claim {
	return p.worldOf(v).WithoutStale(v.Claims(instance))
}

func (p *placement) Live(k stmt.Key) string {
	if k == p.self {
		return "alive"
	}
	return p.prober.Live(k)
}

func (p *placement) WantedHolders(v *crdt.View, c string) int { return p.worldOf(v).WantedHolders(c) }

// Free returns the capacity that a node's replicas leave.
func (p *placement) Free(v *crdt.View, n crdt.Node) crdt.Resources { return p.worldOf(v).Free(n) }

// Explain converts the reconciler's explanation to the API's type.
func (p *placement) Explain(v *crdt.View, s appspec.Spec) api.Explain {
	e := p.rec.Explain(v, &s)
	out := api.Explain{Eligible: []api.ExplainNode{}, Excluded: []api.ExplainNode{}, Slots: []api.ExplainSlot{}}
	for _, n := range e.Nodes {
		node := api.ExplainNode{Node: n.Node, Live: p.Live(n.Node), Domain: n.Domain, Weight: n.Weight, Reason: n.Reason}
		if n.Reason == "" {
			out.Eligible = append(out.Eligible, node)
		} else {
			out.Excluded = append(out.Excluded, node)
		}
	}
	for _, w := range e.Slots {
		slot := api.ExplainSlot{Slot: w.Slot, Rank: append([]stmt.Key{}, w.Rank...), Why: append([]string{}, w.Why...)}
		if !w.Keeper.IsZero() {
			slot.Holder = &w.Keeper
		}
		if w.Due != 0 {
			slot.Due = new(int64(max(0, w.Due-e.Now).Seconds()))
		}
		out.Slots = append(out.Slots, slot)
	}
	out.Budget = api.ExplainBudget{
		Takeovers: e.Budget.Takeovers, MaxTakeovers: plan.TakeoverBudget, RepairBytes: e.Budget.RepairBytes, MaxRepairBytes: plan.RepairBytes,
		Moves: e.Budget.Moves, MaxMoves: plan.MoveBudget, Window: int64(e.Budget.Window.Seconds()),
	}
	return out
}
