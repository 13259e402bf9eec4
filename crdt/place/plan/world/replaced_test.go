package world_test

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestAReplicaKnowsTheDeadNodeThatItReplaces(t *testing.T) {
	dead := stmt.Key{1}
	for name, test := range map[string]struct {
		change          func(s *appspec.Spec, former, c *crdt.Claim)
		replaces, empty bool
	}{
		"a takeover":             {func(*appspec.Spec, *crdt.Claim, *crdt.Claim) {}, true, true},
		"settled":                {func(_ *appspec.Spec, _, c *crdt.Claim) { c.Generation++ }, true, true},
		"not started yet":        {func(_ *appspec.Spec, _, c *crdt.Claim) { c.Phase = crdt.ClaimClaimed }, true, false},
		"the former never ran":   {func(_ *appspec.Spec, former, _ *crdt.Claim) { former.Phase = crdt.ClaimClaimed }, true, false},
		"from a copy":            {func(_ *appspec.Spec, former, _ *crdt.Claim) { former.Copy = &crdt.Copy{} }, true, false},
		"from a backup":          {func(_ *appspec.Spec, _, c *crdt.Claim) { c.Generation = 2*world.FloorStride + 1 }, true, false},
		"taken back":             {func(_ *appspec.Spec, former, c *crdt.Claim) { former.Generation, c.Generation = 2, 3 }, true, false},
		"another slot":           {func(s *appspec.Spec, _, c *crdt.Claim) { s.Replicas, c.Slot = 2, 1 }, false, false},
		"the former has resumed": {func(_ *appspec.Spec, former, _ *crdt.Claim) { former.Node = stmt.Key{3} }, false, false},
	} {
		s := appspec.Spec{Replicas: 1}
		former := crdt.Claim{Node: dead, Generation: 1, Phase: crdt.ClaimRunning, Ready: true}
		c := crdt.Claim{Node: stmt.Key{2}, Generation: 2, Phase: crdt.ClaimRunning}
		test.change(&s, &former, &c)
		node, empty := world.Replaced(&s, []crdt.Claim{former, c}, c, func(k stmt.Key) bool { return k == dead })
		if (node == dead) != test.replaces || empty != test.empty {
			t.Errorf("%s: it replaces %v, and started empty: %v", name, node, empty)
		}
	}
}
