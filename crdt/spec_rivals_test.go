package crdt

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
)

// addDomain is a change that needs a root, and is no protection.
func addDomain(s *appspec.Spec) {
	s.Domains = append(s.Domains, fmt.Sprintf("d%d.test", len(s.Domains)))
}

// splitAndHeal makes the changes of each side on a node of its own, and returns the nodes once they have synchronised.
func splitAndHeal(t *rapid.T, w *world, id string, sides [][]func(*appspec.Spec)) (nodes []*State) {
	shared := slices.Clone(w.raws)
	for _, changes := range sides {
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
	return nodes
}

func TestASplitEndsNoLimit(t *testing.T) {
	type change = func(*appspec.Spec)
	limit := func(f fence.Fence) change { return func(s *appspec.Spec) { s.SetFence(s.Fence.Narrow(f)) } }
	listed, isolated, expiring := fence.Fence{Egress: "a.test"}, fence.Fence{Isolated: true}, fence.Fence{Expires: 1 << 36}
	open := func(s *appspec.Spec) { s.SetFence(fence.Fence{}) }
	other := addDomain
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
			spec := appspec.Spec{Name: "box"}
			spec.SetFence(tt.before)
			id := w.createSpec(w.author("olga", nil), spec)
			nodes := splitAndHeal(t, w, id, tt.sides)
			expect := func(node *State, want fence.Fence, isSettled bool) {
				doc, _ := appspec.ParseDocID(id)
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
			}{{func(s *appspec.Spec) { s.Restart++ }, tt.want}, {open, fence.Fence{}}} {
				w.keep(w.author("olga", nodes[0].OwnerStatements(pub("olga"))).Set(id, next.change))
				applyAll(nodes[0], shuffled(t, w.raws))
				expect(nodes[0], next.want, true)
			}
		}))
	}
}

func onHosts(names ...string) func(*appspec.Spec) {
	return func(s *appspec.Spec) {
		s.Leaving, s.Operators, s.Labels = s.Operators, lists.Map(names, pub), map[string]string{appspec.HostsLabel: appspec.HostsNamed}
		s.Partition, s.Voters = appspec.PartitionFence, s.Operators[:1]
	}
}

func TestASplitUndoesNoChangeOfHosts(t *testing.T) {
	type change = func(*appspec.Spec)
	handOver, hideChain := func(s *appspec.Spec) { s.Leaving = nil }, func(s *appspec.Spec) { s.PublicChain = false }
	busy := []change{addDomain, addDomain, addDomain, addDomain}
	for name, tt := range map[string]struct {
		sides [][]change
		want  []change // in a network without a split
	}{
		"during the handover":      {[][]change{{onHosts("b")}, busy}, []change{onHosts("b")}},
		"after the handover":       {[][]change{{onHosts("b"), handOver}, busy}, []change{onHosts("b"), handOver}},
		"twice":                    {[][]change{{onHosts("b"), onHosts("c")}, busy}, []change{onHosts("b"), onHosts("c")}},
		"and the end of the chain": {[][]change{{onHosts("b")}, {hideChain}, busy}, []change{onHosts("b"), hideChain}},
		"on both sides":            {[][]change{{onHosts("b"), onHosts("c")}, append([]change{onHosts("d")}, busy...)}, []change{onHosts("d")}},
	} {
		t.Run(name, rapid.MakeCheck(func(t *rapid.T) {
			w := newWorld(t)
			w.member(stmt.MemberBody{Key: pub("olga"), Role: stmt.RoleOwner, Budget: rapid.SampledFrom([]uint64{0, DefaultBudget}).Draw(t, "budget")})
			want := appspec.Spec{Name: "box", PublicChain: true}
			onHosts("a")(&want)
			id := w.createSpec(w.author("olga", nil), want)
			nodes := splitAndHeal(t, w, id, tt.sides)
			for _, c := range tt.want {
				c(&want)
			}
			expect := func(node *State) {
				describe := func(s appspec.Spec) string {
					return fmt.Sprint(s.Operators, s.Leaving, s.Voters, s.Labels, s.PublicChain, len(s.Unknown))
				}
				if s, _ := node.View().Instance(id); describe(s) != describe(want) || len(s.Domains) != len(busy) {
					t.Fatalf("want %s and all domains, got %s and %q", describe(want), describe(s), s.Domains)
				}
			}
			for _, node := range nodes {
				expect(node)
			}
			for _, next := range []change{func(s *appspec.Spec) { s.Restart++ }, onHosts("a")} {
				next(&want)
				w.keep(w.author("olga", nodes[0].OwnerStatements(pub("olga"))).Set(id, next))
				applyAll(nodes[0], shuffled(t, w.raws))
				expect(nodes[0])
			}
		}))
	}
}

func TestASplitKeepsAPasswordAndTheEndOfAnSSHKey(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		w.member(stmt.MemberBody{Key: pub("olga"), Role: stmt.RoleOwner})
		id := w.createSpec(w.author("olga", nil), appspec.Spec{Name: "box", SSHKeys: []string{"olga", "former colleague"}})
		for _, node := range splitAndHeal(t, w, id, [][]func(*appspec.Spec){
			{func(s *appspec.Spec) { s.SSHKeys = s.SSHKeys[:1] }},
			{func(s *appspec.Spec) { s.Labels = map[string]string{passwordLabel: "checked"} }},
			{addDomain, addDomain},
		}) {
			if s, _ := node.View().Instance(id); len(s.SSHKeys) != 1 || s.Labels[passwordLabel] == "" || len(s.Domains) != 2 || s.Turns != (appspec.Turns{Password: 1}) {
				t.Fatalf("a side has lost its change: %+v", s)
			}
		}
	})
}

func TestAStoredRootThatCountsNoTurnStillChangesHosts(t *testing.T) {
	for name, isSplit := range map[string]bool{"back to the former ones": false, "after a split": true} {
		t.Run(name, rapid.MakeCheck(func(t *rapid.T) {
			w := newWorld(t)
			w.member(stmt.MemberBody{Key: pub("olga"), Role: stmt.RoleOwner})
			id := w.createSpec(w.author("olga", nil), appspec.Spec{Name: "box", Operators: []stmt.Key{pub("a")}})
			sides, want := [][]func(*appspec.Spec){{onHosts("b")}}, []stmt.Key{pub("a")}
			if isSplit {
				sides, want = append(sides, []func(*appspec.Spec){addDomain, addDomain}), []stmt.Key{pub("c")}
			}
			node := splitAndHeal(t, w, id, sides)[0]

			// Its author saw only the root that counts, and copied the turns as an unknown key.
			writer := w.author("olga", w.raws)
			doc, _ := appspec.ParseDocID(id)
			d := writer.state.docs.get(doc)
			vals, err := writer.state.mergedValues(d)
			hosts, _ := stmt.Marshal(want)
			if err != nil {
				t.Fatal(err)
			}
			root, _, err := writer.newRoot(valuesAfter(vals, []appspec.Op{{Key: "operators", Value: hosts}, {Key: "label/" + appspec.HostsLabel, Value: []byte{0xf6}}}), nil, d.device, d.counter, d.epoch+1, 9, d.headIDs())
			if err != nil {
				t.Fatal(err)
			}
			raw, err := stmt.Sign(writer.key, root)
			w.keep([][]byte{raw}, err)
			applyAll(node, shuffled(t, w.raws))
			if s, _ := node.View().Instance(id); !slices.Equal(s.Operators, want) {
				t.Fatalf("the hosts are %v, want %v", s.Operators, want)
			}
		}))
	}
}

func TestTurnsTakeNoKeyFromAFullSpec(t *testing.T) {
	w, olga, _ := confidentialWorld(t)
	id := w.createSpec(olga, appspec.Spec{Name: "box", Operators: []stmt.Key{pub("a")}})
	on := func(host string) func(*appspec.Spec) {
		return func(s *appspec.Spec) { s.Operators = []stmt.Key{pub(host)} }
	}
	w.keep(olga.Set(id, on("b")))
	w.keep(olga.Set(id, func(s *appspec.Spec) {
		s.Env = map[string]string{}
		for n := range MaxOps - 3 { // beside the name, the hosts and the generation
			s.Env[fmt.Sprint("V", n)] = "1"
		}
	}))
	w.keep(olga.Set(id, on("c")))
	if _, err := olga.Set(id, on("a")); !errors.Is(err, stmt.ErrInvalid) {
		t.Errorf("a change that the first root would undo: %v", err)
	}
	if s := w.author("olga", w.raws).Instances()[0]; s.Operators[0] != pub("c") || len(s.Env) != MaxOps-3 {
		t.Errorf("got %+v", s)
	}
}
