package scenario

import (
	"math"
	"testing"

	"github.com/formthefog/formation/sim/chance"
)

// Hosts with the drawn lifetimes have, at any moment, the published ages.
func TestLifetimesGiveThePublishedAges(t *testing.T) {
	rng := chance.Stream(1, 2)
	const machines = 20_000
	older := map[float64]int{}
	for range machines {
		now := 2000 + 10*rng.Float64() // long after the beginning
		var up float64
		for at := 0.0; at <= now; at += drawLifetime(1 - rng.Float64()) {
			up = at
		}
		for _, a := range ages[1:] {
			if now-up >= a.days {
				older[a.days]++
			}
		}
	}
	for _, a := range ages[1:] {
		if got := float64(older[a.days]) / machines; math.Abs(got-a.share) > 0.015 {
			t.Errorf("a share of %.3f of the hosts is up for %v days or longer, want the published %.2f", got, a.days, a.share)
		}
	}
}

func TestAges(t *testing.T) {
	for _, a := range ages {
		if got := drawAge(a.share); math.Abs(got-a.days) > 1e-6 {
			t.Errorf("drawAge(%v) = %v days, want %v", a.share, got, a.days)
		}
	}
	if got := drawAge(0.01); !(got > 365) || math.IsInf(got, 0) {
		t.Errorf("drawAge(0.01) = %v days, want a finite age above 365", got)
	}
}
