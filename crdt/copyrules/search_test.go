package copyrules_test

import (
	"hash/maphash"
	"slices"
	"strings"
	"testing"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// result is the end of a search. If a guarantee is broken, trace is a shortest way there.
type result struct {
	states int
	broken string
	trace  []string
}

// search visits all states within the bounds, breadth first. It keeps each as a 64-bit hash.
func search(b bounds, d decisions) result {
	if b.mode == "" {
		b.mode = rules.Sync
	}
	m := &model{bounds: b, engine: newEngine(d)}
	first, seed := m.firstState(), maphash.MakeSeed()
	hash := func(s *state) uint64 { return maphash.Comparable(seed, *s) }
	parents := map[uint64]uint64{hash(&first): 0}

	var broken string
	var path []uint64
	var next []state
	for level := []state{first}; len(level) > 0 && broken == ""; level, next = next, level[:0] {
		for i := 0; i < len(level) && broken == ""; i++ {
			from := hash(&level[i])
			m.visitSteps(&level[i], func(step) {
				if broken != "" {
					return
				}
				to := hash(&m.to)
				broken = m.broken
				if _, seen := parents[to]; !seen && broken == "" {
					parents[to], next, broken = from, append(next, m.to), m.checkProgress(&m.to)
				}
				if broken != "" {
					path = []uint64{to, from}
				}
			})
		}
	}
	if broken == "" {
		return result{states: len(parents)}
	}
	for parents[path[len(path)-1]] != 0 {
		path = append(path, parents[path[len(path)-1]])
	}
	slices.Reverse(path)
	return result{len(parents), broken, m.retrace(first, path[1:], hash)}
}

// retrace returns the steps that lead through the states with these hashes.
func (m *model) retrace(at state, path []uint64, hash func(*state) uint64) (trace []string) {
	for _, want := range path {
		var found step
		m.visitSteps(&at, func(s step) {
			if found.text == "" && hash(&m.to) == want {
				found, at = s, m.to
			}
		})
		names := []string{"$x", set(1 << found.x).String(), "$y", set(1 << found.y).String()}
		if found.record != 0 {
			names = append(names, "$r", describe(*m.record(found.record)))
		}
		trace = append(trace, strings.NewReplacer(names...).Replace(found.text))
	}
	return trace
}

func (r result) String() string { return r.broken + ":\n\t" + strings.Join(r.trace, "\n\t") }

func (b bounds) times(takeovers, writes, changes uint8) bounds {
	b.takeovers, b.writes, b.changes = takeovers, writes, changes
	return b
}

func (b bounds) with(change func(*bounds)) bounds {
	change(&b)
	return b
}

// The swarms in which searches begin.
var (
	twoNodes    = bounds{nodes: 2, standbys: b, voters: a}
	threeCopies = bounds{nodes: 3, standbys: b | c, voters: a | b | c}
	twoCopies   = bounds{nodes: 3, standbys: b, voters: a | b | c}
)

func inPlace(b *bounds)       { b.inPlace = true }
func sameEpoch(b *bounds)     { b.sameEpoch = true }
func fixedStandbys(b *bounds) { b.fixedStandbys = true }
func lostDisk(b *bounds)      { b.wipe = true }
func lostFile(b *bounds)      { b.damage = true }
func powerCut(b *bounds)      { b.crash, b.floors = true, true }
func strict(b *bounds)        { b.mode = rules.Strict }
func async(b *bounds)         { b.mode = rules.Async }
func changingMode(b *bounds)  { b.wantedModes = []rules.Mode{rules.Sync, rules.Async} }
func restoredHost(b *bounds)  { b.restore, b.floors = true, true }
func allAnswer(b *bounds)     { b.restore, b.askAll, b.fixedStandbys = true, true, true }
func override(bo *bounds)     { bo.order = b }
func acceptedLoss(bo *bounds) { bo.order, bo.loss = b, true }

func noStandbys(bo *bounds) { bo.standbys, bo.neverStandby = 0, a|b|c|d }

// changingVoters has one standby, which the holder may drop and add.
func changingVoters(nodes uint8, first set, wanted ...set) bounds {
	return bounds{nodes: nodes, standbys: b, voters: first, wantedVoters: wanted, neverStandby: a | c | d}
}

// limits are numbers of {takeovers, writes, changes}.
type limits = [][3]uint8

var searches = []struct {
	name      string
	swarm     bounds
	slow, all limits
}{
	{"two nodes", twoNodes.with(inPlace), limits{{2, 1, 2}, {1, 2, 3}}, limits{{2, 2, 3}, {3, 1, 1}}},
	{"three copies", threeCopies, limits{{1, 2, 1}}, limits{{1, 1, 2}, {2, 1, 0}}},
	{"two copies and a third voter", twoCopies, limits{{1, 1, 2}}, limits{{2, 1, 0}}},
	{"takeovers in place", threeCopies.with(inPlace).with(fixedStandbys), limits{{2, 1, 0}}, limits{{2, 2, 0}, {3, 1, 0}}},
	{"two takers with one epoch", twoCopies.with(sameEpoch).with(fixedStandbys), limits{{2, 1, 0}}, limits{{2, 2, 0}}},

	{"from one voter to three and back", changingVoters(3, a, a, a|b|c), limits{{1, 1, 2}}, limits{{1, 1, 3}, {2, 1, 1}}},
	{"from three voters to one and back", changingVoters(3, a|b|c, a, a|b|c), limits{{1, 1, 2}}, limits{{1, 1, 3}}},
	{"from one voter to another and back", changingVoters(2, a, a, b), limits{{1, 1, 3}, {2, 1, 1}}, limits{{2, 1, 3}}},
	{"from one voter to any other", changingVoters(3, a, a, b, c), limits{{1, 1, 2}}, limits{{1, 1, 3}}},
	{"one of three voters is replaced", changingVoters(4, a|b|c, a|b|c, a|b|d), limits{{1, 1, 2}}, nil},
	{"changing voters without standbys", changingVoters(3, a, a, b, a|b|c).with(noStandbys), limits{{2, 1, 1}}, limits{{2, 1, 2}}},
	{"changing voters and a lost disk", changingVoters(2, a, a, b).with(lostDisk), limits{{1, 1, 2}}, limits{{2, 1, 2}}},

	{"a lost disk of two", twoNodes.with(lostDisk), limits{{2, 1, 1}}, limits{{2, 2, 2}}},
	{"a lost disk of three", twoCopies.with(lostDisk), limits{{1, 1, 0}}, limits{{1, 1, 1}}},
	{"a lost file", twoNodes.with(lostFile), limits{{2, 1, 1}}, limits{{2, 2, 2}}},
	{"a power cut of two", twoNodes.with(powerCut), limits{{1, 2, 1}, {2, 1, 1}}, limits{{2, 2, 1}}},
	{"a power cut of three", threeCopies.with(powerCut).with(fixedStandbys), limits{{1, 2, 0}}, limits{{2, 2, 0}}},

	{"strict", twoNodes.with(strict), limits{{2, 1, 2}}, limits{{2, 2, 3}}},
	{"async", threeCopies.with(async).with(fixedStandbys), limits{{1, 3, 0}}, limits{{2, 2, 0}}},
	{"async with a power cut", twoNodes.with(async).with(powerCut), limits{{1, 2, 1}}, limits{{2, 2, 1}}},
	{"a change of mode", twoNodes.with(changingMode), limits{{1, 2, 2}}, limits{{1, 3, 3}}},

	{"an override of two", twoNodes.with(override), limits{{2, 1, 1}, {3, 1, 0}}, limits{{3, 1, 1}}},
	{"an override of three", threeCopies.with(override).with(fixedStandbys), limits{{2, 1, 0}}, limits{{2, 2, 0}}},
	{"an override after a change", twoCopies.with(override), limits{{1, 1, 1}}, limits{{1, 1, 2}}},
	{"an override that accepts loss", twoNodes.with(acceptedLoss), limits{{2, 2, 1}}, limits{{3, 1, 1}}},

	{"a restored holder and the floor", threeCopies.with(restoredHost), limits{{1, 1, 0}}, limits{{1, 1, 1}}},
	{"a restored holder when all answer", threeCopies.with(allAnswer), limits{{1, 2, 0}}, limits{{2, 2, 0}}},
}

func searchAll(t *testing.T, swarm bounds, list limits) {
	for _, n := range list {
		r := search(swarm.times(n[0], n[1], n[2]), realDecisions())
		if r.broken != "" {
			t.Fatal(r)
		}
		t.Logf("%d takeovers, %d writes, %d changes: %d states", n[0], n[1], n[2], r.states)
	}
}

func TestGuaranteesHoldInEveryState(t *testing.T) {
	testtier.NeedSlow(t)
	for _, s := range searches {
		t.Run(s.name, func(t *testing.T) { searchAll(t, s.swarm, s.slow) })
	}
}

func TestGuaranteesHoldWithinLargerBounds(t *testing.T) {
	testtier.NeedAll(t)
	for _, s := range searches {
		t.Run(s.name, func(t *testing.T) { searchAll(t, s.swarm, s.all) })
	}
}
