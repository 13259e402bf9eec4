package main

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
)

// readyDeadline fails a commit whose replica does not become ready. The node would report such a
// replica as launching for ever, because a health check that has never passed is not a failure.
type readyDeadline struct {
	limit time.Duration
	seen  map[int]time.Time // by slot: when the VM was first seen running but not ready
}

// newReadyDeadline gives each replica limit to become ready. A limit of 0 means three times the
// longest last start-up time of i's replicas, and at least two minutes.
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

// check returns a releaseFailure once a replica of the instance's pack is late, by the local clock.
// A nil deadline never fails.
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
			return releaseFailure(fmt.Sprintf("replica %d is not ready after %s (--ready-within sets this limit): %s", r.Slot, d.limit, i.Reason))
		}
	}
	d.seen = starting
	return nil
}
