package world_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestKeyKeepersRunWhereTheKeyMayBeNeeded(t *testing.T) {
	for _, c := range []struct {
		name, want string
		change     func(*world.World, *appspec.Spec)
	}{
		{"the holder, its standby and the voters", "1234", func(*world.World, *appspec.Spec) {}},
		{"a stopped instance", "1234", func(_ *world.World, s *appspec.Spec) { s.Phase = appspec.PhaseStopped }},
		{"an ordinary instance", "", func(_ *world.World, s *appspec.Spec) { s.Grant = nil }},
		{"a dead voter", "124", func(w *world.World, _ *appspec.Spec) { w.Dead[stmt.Key{3}] = time.Second }},
		{"a voter without the hardware", "124", func(w *world.World, _ *appspec.Spec) { w.Nodes[2].Labels = nil }},
		{"a voter that only simulates it", "124", func(w *world.World, _ *appspec.Spec) { w.Nodes[2].Labels[nodelabel.TEE] = nodelabel.TEESimulated }},
		{"the same, if the owner allows that", "1234", func(w *world.World, s *appspec.Spec) {
			w.Nodes[2].Labels[nodelabel.TEE] = nodelabel.TEESimulated
			delete(s.Labels, nodelabel.TEE)
		}},
		{"a voter that refuses the owner", "124", func(w *world.World, _ *appspec.Spec) { w.Nodes[2].Labels[nodelabel.Accept] = "keys:" }},
		{"a voter that is no host", "124", func(w *world.World, _ *appspec.Spec) {
			w.MayRun = func(_ *appspec.Spec, k stmt.Key) bool { return k != stmt.Key{3} }
		}},
		{"a voter that has no record", "123", func(_ *world.World, s *appspec.Spec) { s.Voters[2] = stmt.Key{9} }},
	} {
		w, s := plantest.ConfidentialWorld()
		plantest.AddCopies(&w, s)
		c.change(&w, s)
		got := ""
		for _, k := range w.KeyKeepers(s) {
			got += fmt.Sprint(k[0])
		}
		if got != c.want {
			t.Errorf("%s: the key keepers are on the nodes %q, want %q", c.name, got, c.want)
		}
	}
}

func TestWithoutCopiesTheNextHostKeepsTheKey(t *testing.T) {
	w, s := plantest.ConfidentialWorld()
	s.Voters = []stmt.Key{{3}, {4}, {5}} // they have nothing to vote on
	if got, want := w.KeyKeepers(s), append([]stmt.Key{{1}}, w.Standbys(s)...); len(got) != 2 || !slices.Equal(got, want) {
		t.Errorf("the key keepers are %v, want %v", got, want)
	}
}
