package main

import (
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/routes"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile"
)

// placement implements api.Placement with package plan and this node's probes.
type placement struct {
	self   stmt.Key
	rec    *reconcile.Reconciler
	prober *reconcile.Prober

	mu      sync.Mutex
	view    *crdt.View // the view that world was built from
	world   plan.World
	builtAt time.Time // when world was built
}

// worldTTL is how long a cached World is used. Probe results may change while the view does not.
const worldTTL = time.Second

// worldOf returns the World of a view. It is cached, because one response covers many instances.
func (p *placement) worldOf(v *crdt.View) plan.World {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := time.Now(); p.view != v || now.Sub(p.builtAt) > worldTTL {
		p.view, p.world, p.builtAt = v, p.rec.WorldOf(v).Counted(), now
	}
	return p.world
}

func (p *placement) Status(v *crdt.View, s crdt.Spec) (word, reason string, code codes.Code) {
	return plan.StatusWithCode(p.worldOf(v), &s)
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
func (p *placement) Explain(v *crdt.View, s crdt.Spec) api.Explain {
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
			due := int64(max(0, w.Due-e.Now).Seconds())
			slot.Due = &due
		}
		out.Slots = append(out.Slots, slot)
	}
	out.Budget = api.ExplainBudget{
		Takeovers: e.Budget.Takeovers, MaxTakeovers: plan.TakeoverBudget, RepairBytes: e.Budget.RepairBytes, MaxRepairBytes: plan.RepairBytes,
		Moves: e.Budget.Moves, MaxMoves: plan.MoveBudget, Window: int64(e.Budget.Window.Seconds()),
	}
	return out
}

// publicURLs returns a function that lists an instance's public URLs. It computes the URLs of all
// instances once per view, because a list of instances asks for each one.
func publicURLs(zone string) func(*crdt.View, string) []api.PublicURL {
	var mu sync.Mutex
	var of *crdt.View
	var known map[string][]routes.URL
	return func(v *crdt.View, id string) []api.PublicURL {
		mu.Lock()
		defer mu.Unlock()
		if v != of {
			of, known = v, routes.PublicURLs(v, v.Nodes(), zone)
		}
		var out []api.PublicURL
		for _, u := range known[id] {
			out = append(out, api.PublicURL{URL: u.URL, Own: u.Own, Nodes: u.Nodes, Addresses: append([]string{}, u.Addresses...)})
		}
		return out
	}
}
