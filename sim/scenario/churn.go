package scenario

import (
	"math"
	"strconv"
	"time"

	"github.com/formthefog/formation/sim/chance"
)

// ages lists the share of a real fleet's hosts that have been up for at least so many days
// (ThreeFold grid, 2,761 nodes, published in its forum, thread 3291).
var ages = []struct{ days, share float64 }{{0, 1}, {7, 0.88}, {90, 0.44}, {365, 0.05}}

// decayRate returns the exponential rate at which the share falls after point i. The last rate
// continues beyond the last point.
func decayRate(i int) float64 {
	i = min(i, len(ages)-2)
	return math.Log(ages[i].share/ages[i+1].share) / (ages[i+1].days - ages[i].days)
}

// drawAge maps u in (0, 1] to the days that a random host has been up. It also gives the days that
// the host will stay up: in a fleet in balance both have the same distribution (renewal theory).
func drawAge(u float64) float64 {
	i := 0
	for i < len(ages)-2 && u < ages[i+1].share {
		i++
	}
	return ages[i].days + math.Log(ages[i].share/u)/decayRate(i)
}

// drawLifetime maps u in (0, 1] to the days that a host stays up after it has started. In a fleet
// in balance, the share that lives longer is proportional to the slope of ages.
func drawLifetime(u float64) float64 {
	steep := func(i int, days float64) float64 {
		return decayRate(i) * ages[i].share * math.Exp(-decayRate(i)*(days-ages[i].days))
	}
	want := u * steep(0, 0)
	for i := range ages[:len(ages)-1] {
		last := i == len(ages)-2
		switch {
		case steep(i, ages[i].days) <= want:
			return ages[i].days // the slope has a step there
		case last || steep(i, ages[i+1].days) < want:
			return ages[i].days + math.Log(steep(i, ages[i].days)/want)/decayRate(i)
		}
	}
	panic("unreachable: the last rate goes on")
}

func (p *Plan) addChurnSteps(i int, from time.Duration) {
	e := &p.Schedule[i]
	day := float64(e.Lifetimes.Min) / 7
	for n := range p.Nodes {
		rng := chance.Stream(p.Seed, useStep, uint64(i), uint64(n)+1)
		at := from + time.Duration(day*drawAge(1-rng.Float64()))
		for at < p.End && len(p.Steps) <= maxSteps {
			a := e.Action
			a.Node = Pick(strconv.Itoa(n))
			down := drawSpan(a.For, rng)
			p.Steps = append(p.Steps, Step{At: at, Action: a, For: down, By: drawSpan(a.By, rng), Draw: rng.Uint64()})
			at += down + time.Duration(day*drawLifetime(1-rng.Float64()))
		}
	}
}
