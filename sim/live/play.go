package live

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/sim/chance"
	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/record"
	"github.com/formthefog/formation/sim/scenario"
)

// Tier is this tier's name in scenarios.
const Tier = "live"

// Result is the outcome of a scenario.
type Result struct {
	Scenario string        `json:"scenario"`
	Tier     string        `json:"tier"`
	Nodes    int           `json:"nodes"`
	Seed     uint64        `json:"seed"`
	Steps    int           `json:"steps"`
	Virtual  time.Duration `json:"virtualNanoseconds"`
	Cut      bool          `json:"cut,omitempty"` // stopped early, without the final checks
	Notes    []string      `json:"notes"`
	Bad      []des.Broken  `json:"bad"`
	// Metrics summarises the run, except for the aspects in Unknown. Recording lists what happened.
	Metrics   record.Metrics    `json:"metrics"`
	Unknown   []string          `json:"unknown"`
	Recording *record.Recording `json:"-"`
}

// The invariants of this tier.
const (
	settles   des.Invariant = "settles"
	delivers  des.Invariant = "delivery"
	sometimes des.Invariant = "sometimes"
	carried   des.Invariant = "carried-out" // every step could be carried out
)

// steps has the verbs that this tier carries out.
var steps = map[string]func(r *run, s scenario.Step, rng *rand.Rand) error{
	"bounce": atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) error {
		r.Crash(i, s.Kind == "machine")
		r.startAfter(s.For, i)
		return nil
	}),
	"change":  (*run).restartInstance,
	"clog":    atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) error { r.Clog(i); return nil }),
	"corrupt": func(r *run, _ scenario.Step, _ *rand.Rand) error { r.fleet.Corrupt(); return nil },
	"crash":   atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) error { r.Crash(i, s.Kind == "machine"); return nil }),
	"cut":     atNode((*run).cutLinks),
	"heal":    func(r *run, _ scenario.Step, _ *rand.Rand) error { r.Heal(); return nil },
	"isolate": atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) error { r.splitOff([]int{i}); return nil }),
	"join":    (*run).joinNewcomers,
	"kill": atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) error {
		r.Crash(i, true)
		r.gone[i] = true
		return nil
	}),
	"lie":  (*run).tellLies,
	"loss": func(r *run, s scenario.Step, _ *rand.Rand) error { r.setLoss(s.Share); return nil },
	"partition": func(r *run, s scenario.Step, rng *rand.Rand) error {
		r.splitOff(rng.Perm(r.Nodes())[:max(1, int(cmp.Or(s.Share, 0.5)*float64(r.Nodes())))])
		return nil
	},
	"ship": atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) error { return r.shipInstance(i, s.Name, s.Replicas) }),
	"slow": atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) error {
		r.Slow(i, s.By)
		r.doAfter(s.For, func() error { r.Slow(i, 0); return nil })
		return nil
	}),
	"start": atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) error { return r.Start(0, i) }),
	"torn-log": atNode(func(r *run, i int, s scenario.Step, _ *rand.Rand) error {
		r.Crash(i, true)
		r.startAfter(s.For, i)
		return nil
	}),
	"unclog": atNode(func(r *run, i int, _ scenario.Step, _ *rand.Rand) error { r.Unclog(i); return nil }),
}

// Refuses returns an error for each part of a plan that this tier cannot carry out. Only the replicas
// of a confidential instance run here, so liars and the pick "serving" need such an instance.
func Refuses(p *scenario.Plan) error {
	var errs []error
	no := func(format string, args ...any) { errs = append(errs, fmt.Errorf("tier live: "+format, args...)) }
	if !slices.Contains(p.Tiers, Tier) {
		no("scenario %s is not made for it", p.Name)
	}
	if p.Nodes > MaxNodes {
		no("%d nodes, at most %d", p.Nodes, MaxNodes)
	}
	if len(p.Newcomers) == p.Nodes {
		no("all nodes are newcomers")
	}
	hasFleet := p.Workload.Confidential > 0
	if len(p.Liars) > 0 && !hasFleet {
		no("liars need workload.confidential")
	}
	if hasFleet && len(honestFounders(p)) == 0 {
		no("workload.confidential needs a node that is neither a liar nor a newcomer")
	}
	seen := map[string]bool{}
	for _, s := range p.Steps {
		if (steps[s.Do] == nil || !hasFleet && (s.Do == "corrupt" || s.Do == "lie")) && !seen[s.Do] {
			no("cannot do: %s", s.Do)
		}
		if s.Do == "loss" && s.Node != "" {
			no("cannot do: loss at one node")
		}
		if s.Do == "lie" && s.Kind != "" && !slices.Contains(lies, s.Kind) && !seen[s.Kind] {
			no("cannot do: lie with kind %s", s.Kind)
		}
		if (s.Node == scenario.Running || s.Node == scenario.Drained || s.Node == scenario.Serving && !hasFleet) && !seen[string(s.Node)] {
			no("cannot pick: %s", s.Node)
		}
		seen[s.Do], seen[s.Kind], seen[string(s.Node)] = true, true, true
	}
	return errors.Join(errs...)
}

// Ignores reports whether e expects anything besides Settle, Delivery and Keys, which are all that
// this tier checks.
func Ignores(e scenario.Expect) bool {
	e.Settle, e.Delivery, e.Keys = 0, 0, 0
	return e != scenario.Expect{}
}

// Play carries out a plan that Refuses accepts. If ctx ends, the result covers the run up to then.
// ctx must not use virtual time.
func Play(ctx context.Context, t *testing.T, p *scenario.Plan) (res *Result) {
	net := NetConfig{Jitter: 0.2}
	if p.Network.Regions {
		net = WAN(p.Nodes, p.Seed)
	} else {
		net.Delay = func(from, to int) time.Duration {
			return chance.Between(5*time.Millisecond, 60*time.Millisecond, chance.Stream(p.Seed, uint64(min(from, to)), uint64(max(from, to))))
		}
	}
	var first []int
	for i := 0; i < p.Nodes && len(first) < 3; i++ {
		if !slices.Contains(p.Newcomers, i) {
			first = append(first, i)
		}
	}
	Run(t, Config{Nodes: p.Nodes, Seed: p.Seed, Net: net, Founders: first}, func(t *testing.T, s *Swarm) {
		r := &run{
			Swarm: s, ctx: ctx, plan: p, gone: map[int]bool{}, rng: chance.Stream(p.Seed, 0x6c697665),
			res: &Result{Scenario: p.Name, Tier: Tier, Nodes: p.Nodes, Seed: p.Seed, Steps: len(p.Steps), Notes: []string{}, Bad: []des.Broken{}, Unknown: unknown},
		}
		if p.Workload.Confidential > 0 {
			r.addFleet(t)
		}
		err := r.playSchedule()
		if r.res.Cut = ctx.Err() != nil; err != nil && !r.res.Cut {
			r.reportBroken(carried, "%v", err)
		}
		r.res.Virtual, r.res.Metrics = r.Now()-r.beganAt, r.currentMetrics()
		r.res.Notes = append(r.res.Metrics.Words(unknown), r.res.Notes...)
		if r.res.Cut {
			r.addNote("stopped early after %v; the rest of the scenario was not checked", r.res.Virtual)
		}
		r.res.Recording = r.finishRecording()
		res = r.res
	})
	return res
}
