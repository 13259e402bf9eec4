package diskquota

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestShareStandbys(t *testing.T) {
	old, young := Replica{Asks: 10, Has: 10, Standbys: 2, WantedStandbys: 2}, Replica{Asks: 5, IsNew: true, WantedStandbys: 2}
	for _, tt := range []struct {
		name     string
		limit    uint64
		replicas []Replica
		want     []int
	}{
		{"room for all", 45, []Replica{young, old}, []int{2, 2}},
		{"an existing standby comes before a new one", 40, []Replica{young, old}, []int{1, 2}},
		{"a first standby comes before a second", 30, []Replica{young, old}, []int{1, 1}},
		{"a kept size counts", 29, []Replica{{Asks: 2, Has: 10, WantedStandbys: 2}}, []int{1}},
		{"a host's word costs no last standby", 100, []Replica{{Asks: 1, Has: 1 << 40}, old}, []int{0, 1}},
		{"a refused change costs no standby", 31, []Replica{Replica{Asks: 500, Has: 1}.Unchanged(), old}, []int{0, 2}},
		{"a lower quota counts a replica's own kept size", 19, []Replica{{Asks: 2, Has: 10, Standbys: 1, WantedStandbys: 2}}, []int{0}},
		{"a lower quota costs the last standby", 19, []Replica{old}, []int{0}},
	} {
		if got := ShareStandbys(tt.limit, tt.replicas); !slices.Equal(got, tt.want) {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestNoSequenceOfShipsExceedsTheLimitOrCostsALastStandby(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		limit := rapid.Uint64Range(1, 60).Draw(t, "limit")
		var all []Replica
		for range 12 {
			next, at := slices.Clone(all), rapid.IntRange(0, len(all)).Draw(t, "replica")
			if at == len(all) {
				next = append(next, Replica{IsNew: true, WantedStandbys: rapid.IntRange(0, 4).Draw(t, "standbys")})
			}
			next[at].Asks = rapid.Uint64Range(1, 20).Draw(t, "size")
			account := Account{Limit: limit}
			for _, r := range next {
				account.Add(r)
			}
			if !account.Grant(next[at]) {
				if next[at].Asks <= next[at].Has {
					t.Fatalf("%+v does not grow, but was refused", next[at])
				}
				continue
			}
			var used uint64
			for i, n := range ShareStandbys(limit, next) {
				r := &next[i]
				if n == 0 && r.Standbys > 0 {
					t.Fatalf("replica %d of %+v loses its last standby", i, next)
				}
				r.Has, r.IsNew, r.Standbys = r.Size(), false, n
				used += r.Has * uint64(1+n)
			}
			all = next
			if used > limit {
				t.Fatalf("%+v use %d of %d", all, used, limit)
			}
		}
	})
}
