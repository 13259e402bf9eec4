package scenario

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/chance"
)

// Plan is a scenario with all choices that the seed makes in advance.
type Plan struct {
	*Scenario
	Nodes int
	Seed  uint64
	// Liars are the nodes that lie after a "corrupt" step, and Newcomers those that are absent at
	// first. Both are ascending.
	Liars, Newcomers []int
	Steps            []Step
	// End is when the schedule ends. It is not before the last step.
	End time.Duration
}

// The random streams of a plan, distinct from those of the tiers. All hashes depend on these
// values.
const (
	useStep = 0x7374 + iota
	useLiars
	useNewcomers
)

// Expand returns the plan for a seed. If nodes is 0, it uses the scenario's own number.
func (s *Scenario) Expand(nodes int, seed uint64) (*Plan, error) {
	nodes = cmp.Or(nodes, s.Nodes)
	if nodes < MinNodes || nodes > MaxNodes {
		return nil, fmt.Errorf("%d nodes, allowed are %d to %d", nodes, MinNodes, MaxNodes)
	}
	p := &Plan{
		Scenario: s, Nodes: nodes, Seed: seed, Liars: drawShareOfNodes(s.Liars, nodes, seed, useLiars),
		Newcomers: drawShareOfNodes(s.Newcomers, nodes, seed, useNewcomers),
	}
	p.End = chance.Between(s.Until.Min, s.Until.Max, chance.Stream(seed, useStep))
	var at time.Duration
	for i := range s.Schedule {
		at = p.expandEntry(i, at)
		if len(p.Steps) > maxSteps {
			return nil, fmt.Errorf("scenario %s: more than %d steps", s.Name, maxSteps)
		}
	}
	slices.SortStableFunc(p.Steps, func(a, b Step) int { return cmp.Compare(a.At, b.At) })
	for i := range p.Steps {
		p.Steps[i].N = i
	}
	if n := len(p.Steps); n > 0 {
		p.End = max(p.End, p.Steps[n-1].At)
	}
	return p, nil
}

func drawShareOfNodes(share float64, nodes int, seed, use uint64) []int {
	out := chance.Stream(seed, use).Perm(nodes)[:int(share*float64(nodes))]
	slices.Sort(out)
	return out
}

// expandEntry adds the steps of entry i, and returns the time of its last one. last is that time
// for the previous entry.
func (p *Plan) expandEntry(i int, last time.Duration) time.Duration {
	e := &p.Schedule[i]
	rng := chance.Stream(p.Seed, useStep, uint64(i))
	at := last + drawSpan(e.Then, rng)
	if e.At != (Span{}) {
		at = drawSpan(e.At, rng)
	}
	if e.Lifetimes != (Span{}) {
		p.addChurnSteps(i, at)
		return at
	}
	times := e.Repeat.Of(p.Nodes)
	if e.Repeat == (Count{}) {
		times = 1
	}
	for k := range min(times, maxSteps+1) {
		if len(p.Steps) > maxSteps {
			break
		}
		rng := chance.Stream(p.Seed, useStep, uint64(i), uint64(k)+1)
		if k > 0 {
			at += drawSpan(e.Every, rng)
		}
		switch {
		case len(e.Choose) > 0:
			p.addSteps(at, drawChoice(e.Choose, rng), rng)
		case len(e.Each) > 0:
			for _, a := range e.Each {
				p.addSteps(at, a, rng)
			}
		default:
			p.addSteps(at, e.Action, rng)
		}
	}
	return at
}

func (p *Plan) addSteps(at time.Duration, a Action, rng *rand.Rand) {
	if a.Node == Each {
		for _, n := range rng.Perm(p.Nodes) {
			one := a
			one.Node = Pick(strconv.Itoa(n))
			p.Steps = append(p.Steps, Step{At: at, Action: one, For: drawSpan(a.For, rng), By: drawSpan(a.By, rng), Draw: rng.Uint64()})
		}
		return
	}
	p.Steps = append(p.Steps, Step{At: at, Action: a, For: drawSpan(a.For, rng), By: drawSpan(a.By, rng), Draw: rng.Uint64()})
}

func drawChoice(from []Choice, rng *rand.Rand) Action {
	total := lists.Sum(from, func(c Choice) int { return max(1, c.Weight) })
	n := rng.IntN(total)
	for _, c := range from {
		if n -= max(1, c.Weight); n < 0 {
			return c.Action
		}
	}
	panic("unreachable: n is below the total")
}

func drawSpan(s Span, rng *rand.Rand) time.Duration { return chance.Between(s.Min, s.Max, rng) }

// Only returns the plan with only the steps whose numbers are in keep.
func (p *Plan) Only(keep []int) *Plan {
	out := *p
	out.Steps = slices.DeleteFunc(slices.Clone(p.Steps), func(s Step) bool { return !slices.Contains(keep, s.N) })
	return &out
}

// Until returns the plan shortened to d. It drops Sometimes, which applies only to the whole plan.
func (p *Plan) Until(d time.Duration) *Plan {
	if d >= p.End {
		return p
	}
	out, part := *p, *p.Scenario
	part.Sometimes = nil
	out.Scenario = &part
	out.Steps = slices.DeleteFunc(slices.Clone(p.Steps), func(s Step) bool { return s.At > d })
	out.End = d
	return &out
}
