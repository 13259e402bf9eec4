package crdt

import (
	"maps"
	"math/rand/v2"
	"testing"
)

// Shards behave like a map, and no change shows in a snapshot or another fork.
func TestShardsAreIndependentMaps(t *testing.T) {
	const keys = 4 * shardFanout * shardFanout // several in a part
	type pair struct {
		got  *shards[int, int]
		want map[int]int
	}
	rng := rand.New(rand.NewPCG(1, 2))
	live := []pair{{&shards[int, int]{}, map[int]int{}}}
	var frozen []pair
	for step := range 10 * keys {
		p, k := live[rng.IntN(len(live))], rng.IntN(keys)
		switch {
		case step%10_000 == 9_999:
			fork := p.got.fork()
			live = append(live, pair{&fork, maps.Clone(p.want)})
		case step%2_000 == 0:
			frozen = append(frozen, pair{p.got.snapshot(), maps.Clone(p.want)})
		case step%3 == 0:
			p.got.delete(k)
			delete(p.want, k)
		default:
			p.got.set(k, step)
			p.want[k] = step
		}
	}
	for i, p := range append(live, frozen...) {
		if !maps.Equal(maps.Collect(p.got.all()), p.want) {
			t.Fatalf("the entries of copy %d differ from its model's", i)
		}
		for k := range keys {
			want, held := p.want[k]
			if got, ok := p.got.get(k); got != want || ok != held {
				t.Fatalf("copy %d, key %d: got %d, %v, want %d, %v", i, k, got, ok, want, held)
			}
		}
	}
}
