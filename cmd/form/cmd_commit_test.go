package main

import (
	"errors"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
)

func TestEachReplicaOfACommitHasItsOwnTime(t *testing.T) {
	start := time.Unix(1000, 0)
	ready := start.Add(time.Minute)
	d := newReadyDeadline(api.Instance{Replicas: []api.Replica{{StartedAt: &start, ReadyAt: &ready}}}, 0)
	for _, c := range []struct {
		minute  time.Duration
		replica api.Replica
		late    bool
	}{
		{0, api.Replica{Pack: "old", StartedAt: &start}, false},
		{5, api.Replica{Pack: "new"}, false}, // still fetching
		{10, api.Replica{Pack: "new", StartedAt: &start}, false},
		{13, api.Replica{Pack: "new", StartedAt: &start}, false},
		{14, api.Replica{Pack: "new", StartedAt: &start, Ready: true}, false},
		{15, api.Replica{Pack: "new", StartedAt: &start, Slot: 1}, false},
		{19, api.Replica{Pack: "new", StartedAt: &start, Slot: 1}, true},
	} {
		err := d.check(api.Instance{Pack: "new", Replicas: []api.Replica{c.replica}}, start.Add(c.minute*time.Minute))
		if errors.As(err, new(releaseFailure)) != c.late {
			t.Errorf("minute %d: %v", c.minute, err)
		}
	}
}
