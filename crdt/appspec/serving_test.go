package appspec

import "testing"

func TestFindServing(t *testing.T) {
	var (
		passed   = ReplicaRelease{Pack: "new", IsReady: true}
		waiting  = ReplicaRelease{Pack: "old", IsReady: true, IsOnTrial: true}
		starting = ReplicaRelease{Pack: "new", IsOnTrial: true}
		beside   = ReplicaRelease{Pack: "new", IsReady: true, IsOnTrial: true}
		undone   = ReplicaRelease{Pack: "old", IsReady: true, IsOnTrial: true, Undone: "it exits"}
	)
	dead := func(r ReplicaRelease) ReplicaRelease {
		r.IsDead = true
		return r
	}
	for _, c := range []struct {
		name, fallback string
		replicas       []ReplicaRelease
		want           Serving
	}{
		{"no replica", "old", nil, Serving{Pack: "new"}},
		{"the trial has passed", "old", []ReplicaRelease{passed}, Serving{HasLatest: true, IsReady: true, Pack: "new"}},
		{"the old VM still runs", "old", []ReplicaRelease{waiting}, Serving{IsFallback: true, IsReady: true, Pack: "new"}},
		{"the new VM starts in its place", "old", []ReplicaRelease{starting}, Serving{IsFallback: true, Pack: "new"}},
		{"the new VM serves beside it", "old", []ReplicaRelease{beside}, Serving{HasLatest: true, IsReady: true, Pack: "new"}},
		{"both releases have one pack", "new", []ReplicaRelease{beside}, Serving{IsFallback: true, IsReady: true, Pack: "new"}},
		{"one of two has passed", "old", []ReplicaRelease{waiting, passed}, Serving{HasLatest: true, IsReady: true, Pack: "new"}},
		{"only a dead one has passed", "old", []ReplicaRelease{starting, dead(passed)}, Serving{IsFallback: true, Pack: "new"}},
		{"only a dead one is on trial", "old", []ReplicaRelease{dead(starting)}, Serving{Pack: "new"}},
		{"undone", "old", []ReplicaRelease{undone},
			Serving{IsFallback: true, IsReady: true, Undone: "it exits", IsUndoneEverywhere: true, Pack: "old"}},
		{"undone by a node that has died since", "old", []ReplicaRelease{dead(undone)},
			Serving{IsFallback: true, Undone: "it exits", IsUndoneEverywhere: true, Pack: "old"}},
		{"undone in one of two", "old", []ReplicaRelease{passed, undone},
			Serving{IsFallback: true, HasLatest: true, IsReady: true, Undone: "it exits", Pack: "old"}},
	} {
		if got := FindServing("new", c.fallback, c.replicas); got != c.want {
			t.Errorf("%s:\n got %+v\nwant %+v", c.name, got, c.want)
		}
	}
}
