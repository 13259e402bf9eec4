package sim

import (
	"context"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/golden"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/scenario"
)

// long enables the tests that take many minutes of CPU.
var long = os.Getenv("FORMATION_LONG") != ""

// seeds is how many seeds of each scenario run, and mutantSeeds how many a mutant may survive.
func seeds() uint64 {
	if long {
		return 100
	}
	return 1
}

const mutantSeeds = 100

func expand(t *testing.T, s *scenario.Scenario, nodes int, seed uint64) *scenario.Plan {
	t.Helper()
	p, err := s.Expand(nodes, seed)
	must(t, err)
	return p
}

// repeatedScenarios run twice even in a short test. Together they have every kind of event.
var repeatedScenarios = []string{"byzantine", "chaos", "node-dies"}

// slowScenarios each take more than a few seconds of CPU.
var slowScenarios = []string{"byzantine", "chaos", "churn-threefold", "copies", "disk-full", "fence", "flash-crowd-pack", "half-out-of-sight",
	"keep", "laptop-sleep", "mass-join", "repair-storm", "rolling-partition", "soak", "switch-reboot", "swizzle-clog", "torn-log", "version-mix"}

// Every scenario runs, keeps its invariants, and repeats itself. Its hash changes only if a node decides otherwise.
func TestScenarios(t *testing.T) {
	for _, s := range Library() {
		if Refuses(expand(t, s, 0, 0)) != nil {
			continue // another tier runs it
		}
		t.Run(s.Name, func(t *testing.T) {
			if slices.Contains(slowScenarios, s.Name) {
				testtier.NeedSlow(t)
			}
			t.Parallel()
			for seed := range seeds() {
				p := expand(t, s, 0, seed)
				r := Run(t.Context(), p, "")
				if long || slices.Contains(repeatedScenarios, s.Name) {
					r.Compare(Run(t.Context(), p, ""))
				}
				for _, b := range r.Bad {
					t.Errorf("%s: %v", r.Replay(), b)
				}
				if seed == 0 && runtime.GOARCH == "amd64" { // other processors may round fractions differently
					golden.Check(t, "testdata/hashes/"+s.Name, r.Hash+"\n")
				}
				t.Logf("%s: steps=%d events=%d virtual=%v hash=%s\n\t%s", r.Replay(), r.Steps, r.Events, r.Virtual, r.Hash, strings.Join(r.Notes, "\n\t"))
			}
		})
	}
}

// An instance that is shipped with a contract that counts voters gets voters, and the contract is
// kept.
func TestShippedContractsAreKept(t *testing.T) {
	for _, contract := range []string{"fence", "stop-minority"} {
		s := parsed(t, "about: it is shipped, and the swarm splits\nnodes: 7\nschedule: [{at: 2s, do: ship, replicas: 2, partition: "+contract+
			"}, {at: 60s, do: partition, node: serving}, {at: 150s, do: heal}]\nuntil: 200s\nexpect: {settle: 2m}\n")
		for seed := range uint64(3) {
			r := Run(t.Context(), expand(t, s, 0, seed), "")
			for _, b := range r.Bad {
				t.Errorf("%s, seed %d: %v", contract, seed, b)
			}
			if r.Steps != 3 {
				t.Errorf("%s, seed %d: %d steps ran, want 3", contract, seed, r.Steps)
			}
		}
	}
}

// These seeds once exposed a bug in the code or in the model.
func TestSeedsThatBroke(t *testing.T) {
	testtier.NeedSlow(t)
	for _, c := range []struct {
		scenario string
		seed     uint64
		why      string
	}{
		{"soak", 2, "a VM was left for a day when its daemon ended between a deletion and its end"},
		{"slow-disk", 7, "a change was acknowledged that waited, in memory, for one before it"},
		{"laptop-sleep", 7, "who claimed a slot a moment ago was taken for who had served it"},
	} {
		t.Run(c.scenario, func(t *testing.T) {
			s, err := Find(c.scenario)
			must(t, err)
			r := Run(t.Context(), expand(t, s, 0, c.seed), "")
			for _, b := range r.Bad {
				t.Errorf("%s (%s): %v", r.Replay(), c.why, b)
			}
		})
	}
}

// mutation is a mutant, the invariant that it breaks, and a scenario that shows it.
type mutation struct {
	mutant   des.Mutant
	scenario string
	breaks   des.Invariant
}

var mutants = []mutation{
	{des.NoMargin, "fence", des.LeasedOnce},
	{des.VotesForgotten, "fence", des.LeasedOnce},
	{des.TakeoverAtOnce, "fence", des.LeasedOnce},
	{des.NoKeeper, "fence", des.LeasedOnce},
	{des.KeyAlone, "clone-apart", des.LeasedOnce},
	{des.ConfirmsAlone, "copies", des.WritesKept},
	{des.ConfirmsAlone, "copies", des.OneWriter},
	{des.StartsEmpty, "copies", des.WritesKept},
	{des.NoVoters, "stop-minority", SideStops},
	{des.SurplusStays, "keep", Settles},
	{des.SurplusStays, "deleted-then-replayed", DeletedGone},
	{OpenToAll, "byzantine", OperatorsOnly},
	{des.NoResync, "laptop-sleep", des.Resynced},
	{des.NoResync, "laptop-sleep", Slept},
	{des.SignaturesUnchecked, "byzantine", des.Refused},
	{des.WakesAtOnce, "node-dies", des.PlanPure},
	{des.OverPromises, "repair-storm", des.PromisesFit},
	{des.TwoReplicas, "node-dies", des.OneReplica},
	{des.NeverYields, "keep", des.OneKeeper},
	{des.TakesNothing, "keep", SideServes},
	{des.TakesNothing, "node-dies", Settles},
	{des.DrainsAtOnce, "drain-third", Always},
	{des.NoPatience, "restart", Takeovers},
	{des.NoPatience, "restart", Moves},
	{des.NoBudget, "half-out-of-sight", Budget},
	{des.RefusesClaims, "node-dies", des.Believed},
	{des.StaleViews, "node-dies", des.ViewsEqual},
	{des.AckBeforeSync, "ship-and-kill", des.AckedKept},
	{des.SlowDetector, "node-dies", Deaths},
	{des.HastyDetector, "loss-and-stalls", Alive},
	{des.LossyFork, "node-dies", des.SameStatement},
	{des.NeverReunites, "keep", des.Connected},
	{des.RunsWithoutPack, "flash-crowd-pack", des.PackBeforeRun},
	{des.ForgetsParts, "flash-crowd-pack", des.FetchedOnce},
	{des.RefusesUnknown, "upgrade-rolling", des.UnknownKept},
	{des.StripsUnknown, "upgrade-rolling", des.UnknownKept},
	{des.AsksNobody, "keep", Agrees},
	{des.HearsLate, "wan-19-regions", Delivery},
	{des.TellsTwice, "wan-19-regions", Sends},
	{des.OwnDice, "node-dies", SameHash},
	{des.IntoThePast, "node-dies", des.Engine},
	{NothingDone, "keep", Sometimes},
}

// Each mutant breaks its invariant within a hundred seeds, and the run shrinks to a few faults.
// Shrinking repeats a run many times, so only make test-all shrinks more than one scenario's runs.
func TestMutantsAreNoticed(t *testing.T) {
	testtier.NeedSlow(t)
	for _, c := range mutants {
		t.Run(string(c.mutant)+"/"+string(c.breaks), func(t *testing.T) {
			t.Parallel()
			s, err := Find(c.scenario)
			must(t, err)
			for seed := range uint64(mutantSeeds) {
				p := expand(t, s, 0, seed)
				if !runUntil(t.Context(), p, c.mutant, c.breaks).Broke(c.breaks) {
					continue
				}
				if !testtier.All() && c.scenario != "node-dies" {
					return
				}
				r := Shrink(t.Context(), p, c.mutant, c.breaks, shrinkRuns)
				if r == nil || len(r.Only) > few {
					continue
				}
				i := slices.IndexFunc(r.Bad, func(b des.Broken) bool { return b.Of == c.breaks })
				t.Logf("%s: %v", r.Replay(), r.Bad[i])
				return
			}
			t.Errorf("no seed below %d breaks %s in %d steps or fewer", mutantSeeds, c.breaks, few)
		})
	}
}

// countdownContext ends after a number of calls of Err.
type countdownContext struct {
	context.Context
	left int
}

func (c *countdownContext) Err() error {
	if c.left--; c.left < 0 {
		return context.Canceled
	}
	return nil
}

// A run can be cut at any moment, even while it starts, and reports what happened until then.
func TestRunsAreCutAnywhere(t *testing.T) {
	testtier.NeedSlow(t)
	s, err := Find("fence")
	must(t, err)
	for asked := range 100 {
		r := Run(&countdownContext{t.Context(), asked}, expand(t, s, 0, 1), "")
		if end := r.Recording.Lines[len(r.Recording.Lines)-1].End; !r.Cut || !end.Cut || len(r.Bad) > 0 {
			t.Errorf("cancelled at context check %d: Cut = %v, recorded end %+v, violations %v", asked+1, r.Cut, end, r.Bad)
		}
	}
}

// Every invariant has a mutant, because a check that cannot fail proves nothing.
func TestEveryInvariantHasAMutant(t *testing.T) {
	named := 0
	for _, file := range []string{"expect.go", "des/check_invariants.go"} {
		f, err := parser.ParseFile(token.NewFileSet(), file, nil, 0)
		must(t, err)
		ast.Inspect(f, func(n ast.Node) bool {
			v, ok := n.(*ast.ValueSpec)
			if !ok || len(v.Values) != 1 || !strings.HasSuffix(types.ExprString(v.Type), "Invariant") {
				return true
			}
			named++
			if word := v.Values[0].(*ast.BasicLit).Value; !slices.ContainsFunc(mutants, func(m mutation) bool { return strconv.Quote(string(m.breaks)) == word }) {
				t.Errorf("%s: no mutant breaks %s", file, word)
			}
			return true
		})
	}
	if named < 30 {
		t.Errorf("only %d invariants were found", named)
	}
}

// shrinkRuns limits the runs of one shrink, and few is how many steps may remain.
const (
	shrinkRuns = 100
	few        = 5
)

func TestEveryVerbHasAnAction(t *testing.T) {
	needRealHosts := []string{"disk-errors", "disk-hang", "reinstall"}
	for _, v := range scenario.Verbs {
		if actions[v.Name] == nil && !slices.Contains(needRealHosts, v.Name) {
			t.Errorf("nothing does %s", v.Name)
		}
	}
	if len(actions)+len(needRealHosts) != len(scenario.Verbs) {
		t.Errorf("%d actions, %d verbs", len(actions), len(scenario.Verbs))
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
