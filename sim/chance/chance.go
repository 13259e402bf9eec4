// Package chance derives random numbers from a seed and a list of words. Each use of randomness in
// the simulator has its own words, so an extra draw in one place changes no other.
//
// The numbers are the same on every computer and in every version, so recorded seeds keep their
// meaning. They are not hard to guess.
package chance

import (
	"math/rand/v2"
	"time"
)

// Mix is the finaliser of SplitMix64 (Steele, Lea, Flood 2014) over a running value.
func Mix(h, v uint64) uint64 {
	h += 0x9e3779b97f4a7c15 + v
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

// Draw returns the number for a seed and words.
func Draw(seed uint64, words ...uint64) uint64 {
	h := seed
	for _, w := range words {
		h = Mix(h, w)
	}
	return h
}

// Stream returns an independent random source for a seed and words.
func Stream(seed uint64, words ...uint64) *rand.Rand {
	h := Draw(seed, words...)
	return rand.New(rand.NewPCG(h, Mix(h, 1)))
}

// Unit maps a draw to [0, 1).
func Unit(h uint64) float64 { return float64(h>>11) / (1 << 53) }

// Between returns a random duration from lo to hi, both included.
func Between(lo, hi time.Duration, rng *rand.Rand) time.Duration {
	if hi <= lo {
		return lo
	}
	return lo + time.Duration(rng.Int64N(int64(hi-lo)+1))
}
