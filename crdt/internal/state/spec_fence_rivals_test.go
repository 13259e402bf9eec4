package state

import (
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/fence"
)

func TestASplitEndsNoLimit(t *testing.T) {
	type change = func(*Spec)
	limit := func(f fence.Fence) change { return func(s *Spec) { s.SetFence(s.Fence.Narrow(f)) } }
	listed, isolated, expiring := fence.Fence{Egress: "a.test"}, fence.Fence{Isolated: true}, fence.Fence{Expires: 1 << 36}
	open := func(s *Spec) { s.SetFence(fence.Fence{}) }
	other := func(s *Spec) { s.AnyHost = !s.AnyHost } // needs a root
	for name, tt := range map[string]struct {
		before fence.Fence
		sides  [][]change
		want   fence.Fence
	}{
		"against other changes":      {fence.Fence{}, [][]change{{limit(listed)}, {other, other, other}}, listed},
		"against one other change":   {isolated, [][]change{{limit(listed)}, {other}}, listed.Narrow(isolated)},
		"three limits":               {fence.Fence{}, [][]change{{limit(listed), other}, {limit(isolated)}, {limit(expiring)}, {other, other, other}}, listed.Narrow(isolated).Narrow(expiring)},
		"a narrower list and an end": {listed, [][]change{{limit(fence.Fence{Egress: fence.None})}, {open, other}}, fence.Fence{Egress: fence.None}},
		"an end by its name":         {fence.Closed, [][]change{{open}, {other, other}}, fence.Fence{}},
	} {
		t.Run(name, rapid.MakeCheck(func(t *rapid.T) {
			w := newWorld(t)
			w.member(stmt.MemberBody{Key: pub("olga"), Role: stmt.RoleOwner, Budget: rapid.SampledFrom([]uint64{0, DefaultBudget}).Draw(t, "budget")})
			spec := Spec{Name: "box"}
			spec.SetFence(tt.before)
			id := w.createSpec(w.author("olga", nil), spec)
			shared, nodes := slices.Clone(w.raws), []*State{}
			for _, changes := range tt.sides {
				laptop, node, first := w.author("olga", shared), w.state(), len(w.raws)
				for _, c := range changes {
					w.keep(laptop.Set(id, c))
				}
				applyAll(node, slices.Concat(shared, w.raws[first:]))
				nodes = append(nodes, node)
			}
			nodes = rapid.Permutation(nodes).Draw(t, "nodes")
			for n := range 3 * len(nodes) {
				if err := converse(nodes[n%len(nodes)], nodes[(n+1)%len(nodes)]); err != nil {
					t.Fatal(err)
				}
			}
			expect := func(node *State, want fence.Fence, isSettled bool) {
				doc, _ := ParseDocID(id)
				s, _ := node.View().Instance(id)
				if s.Fence != want || (s.Labels[fence.Label] == "") != want.IsZero() || len(s.Unknown) > 0 || isSettled && len(node.docs.get(doc).rivals) > 0 {
					t.Fatalf("want %+v, got %+v with %d rivals", want, s, len(node.docs.get(doc).rivals))
				}
			}
			for _, node := range nodes {
				expect(node, tt.want, false)
			}
			// The owner's next change joins the sides, and it can still end the fence.
			for _, next := range []struct {
				change
				want fence.Fence
			}{{func(s *Spec) { s.Restart++ }, tt.want}, {open, fence.Fence{}}} {
				w.keep(w.author("olga", nodes[0].OwnerStatements(pub("olga"))).Set(id, next.change))
				applyAll(nodes[0], shuffled(t, w.raws))
				expect(nodes[0], next.want, true)
			}
		}))
	}
}

func TestAnOutbiddingFenceNeedsNoRival(t *testing.T) {
	w, olga, _ := confidentialWorld(t)
	id := w.createSpec(olga, Spec{Name: "box"})
	other := w.author("olga", w.raws)
	for range 3 {
		w.keep(other.Set(id, func(s *Spec) { s.AnyHost = !s.AnyHost }))
	}
	olga.Outbids = true
	w.keep(olga.Set(id, func(s *Spec) { s.SetFence(fence.Closed) }))
	if _, label := signedValues(t, w.author("olga", w.raws), id); label != fence.OlderValue {
		t.Error("an older node sees no fence")
	}
}
