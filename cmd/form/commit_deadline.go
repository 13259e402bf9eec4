package main

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
)

// readyDeadline fails a commit whose replica does not become ready. To its node such a replica
// is launching for ever: a health check that has never passed is no failure.
type readyDeadline struct {
	limit time.Duration
	seen  map[int]time.Time // by slot: since when its machine runs and is not ready
}

// newReadyDeadline gives each replica limit. For 0 it gives three times what the replicas of i
// took at their last start, and two minutes at least.
func newReadyDeadline(i api.Instance, limit time.Duration) *readyDeadline {
	if limit == 0 {
		limit = 2 * time.Minute
		for _, r := range i.Replicas {
			if r.StartedAt != nil && r.ReadyAt != nil {
				limit = max(limit, 3*r.ReadyAt.Sub(*r.StartedAt))
			}
		}
	}
	return &readyDeadline{limit: limit}
}

// check returns a releaseFailure once a replica of the instance's pack is late. It counts by
// this machine's clock. A nil deadline never fails.
func (d *readyDeadline) check(i api.Instance, now time.Time) error {
	if d == nil {
		return nil
	}
	starting := map[int]time.Time{}
	for _, r := range i.Replicas {
		if r.Pack != i.Pack || r.Ready || r.StartedAt == nil || r.Live == "dead" {
			continue
		}
		since, known := d.seen[r.Slot]
		if !known {
			since = now
		}
		if starting[r.Slot] = since; now.Sub(since) > d.limit {
			return releaseFailure(fmt.Sprintf("replica %d is not ready after %s, which --ready-within sets: %s", r.Slot, d.limit, i.Reason))
		}
	}
	d.seen = starting
	return nil
}
