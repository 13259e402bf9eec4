package live

import (
	"flag"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/sim"
)

var keySeeds = flag.Uint64("live.seeds", 1, "how many seeds of the scenario lying-hosts run")

// The tests of package custody run this scenario with mutants of the verifier.
func TestLyingHostsGetNoKeyAndStopNobody(t *testing.T) {
	testtier.NeedSlow(t)
	s, err := sim.Find("lying-hosts")
	must(t, err)
	for seed := range *keySeeds {
		p, err := s.Expand(0, seed)
		must(t, err)
		must(t, Refuses(p))
		r := Play(t.Context(), t, p)
		for _, b := range r.Bad {
			t.Errorf("seed %d: %v", seed, b)
		}
		t.Logf("seed %d: %v of virtual time: %q", seed, r.Virtual, r.Notes)
	}
}

func TestGuestsThatNobodyCanAnswerAreReported(t *testing.T) {
	r := Play(t.Context(), t, planOf(t, `about: all holders lose power at once, and the owner is offline
nodes: 6
tiers: [live]
workload: {confidential: 1}
schedule: [{at: 1s, do: bounce, node: each, for: 1s, kind: machine}]
until: 5s
expect: {keys: 10s}
`, 1))
	if len(r.Bad) != 1 || r.Bad[0].Of != KeyArrives || !strings.Contains(r.Bad[0].What, "replica 0 on n") {
		t.Errorf("found %v", r.Bad)
	}
}
