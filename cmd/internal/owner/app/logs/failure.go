package logs

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/place/plan"
)

const failureLogTimeout = 10 * time.Second

// OfFailure returns the last count lines of an instance's latest release, from a replica in which that release
// is not ready, or has been undone. It returns none if there is no such replica.
func OfFailure(ctx context.Context, c *client.Client, i api.Instance, count int) (lines []api.LogLine, failure error) {
	ctx, cancel := context.WithTimeout(ctx, failureLogTimeout)
	defer cancel()
	for _, r := range i.Replicas {
		if r.Live == "dead" || r.Ready && r.Undone == "" && !r.OnTrial {
			continue
		}
		// Other replicas undo a release without having tried it, so an empty log does not end the search.
		lines, err := readFailure(ctx, c, i, r, count)
		if len(lines) > 0 {
			return lines, err
		}
		failure = cmp.Or(failure, err)
	}
	return nil, failure
}

func readFailure(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, count int) ([]api.LogLine, error) {
	o := api.LogOptions{Slot: r.Slot, Tail: count, Pack: i.Pack}
	if i.Service != "" {
		o.Tail = 0 // the node cannot count the lines of one service
	}
	if r.Undone == "" || r.Pack != i.Pack {
		return readLogUntil(ctx, c, i, r, o, count, time.Time{})
	}
	// Both releases have the same pack, so its latest start may be the return to the previous one.
	undoneAt, err := findUndoTime(ctx, c, i, r)
	if err != nil || undoneAt.IsZero() {
		return nil, err
	}
	if r.StartedAt != nil && !r.StartedAt.Before(undoneAt.Truncate(time.Second)) { // a claim has whole seconds
		o = api.LogOptions{Slot: r.Slot}
	}
	return readLogUntil(ctx, c, i, r, o, count, undoneAt)
}

// findUndoTime returns when a replica's node has last undone a release, or zero if its history does not tell.
func findUndoTime(ctx context.Context, c *client.Client, i api.Instance, r api.Replica) (at time.Time, err error) {
	node, err := c.APIOf(ctx, r.Node)
	if err != nil {
		return at, err
	}
	err = node.History(ctx, api.HistoryOptions{Instance: i.ID}, func(e history.PastEvent) error {
		if e.Kind == string(plan.Undid) && e.Slot == r.Slot {
			at = e.Time
		}
		return nil
	})
	return at, err
}

// readLogUntil keeps the last count lines. A zero end means no limit.
func readLogUntil(
	ctx context.Context, c *client.Client, i api.Instance, r api.Replica, o api.LogOptions, count int, end time.Time,
) (lines []api.LogLine, err error) {
	err = c.ReplicaLog(ctx, r.Node, i.ID, o, func(l api.LogLine) error {
		if l, ok := FilterService(i, l); ok && (end.IsZero() || !l.Time.After(end)) {
			l.Slot = r.Slot
			lines = append(slices.Delete(lines, 0, max(0, len(lines)+1-count)), l)
		}
		return nil
	})
	return lines, err
}
