package ship

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/fence"
	"github.com/formthefog/formation/internal/protocol/history"
)

// The record of a deletion may be missing, or lack a fence. The nodes' histories then have it. A fence only narrows, so
// their word is enough.

// cutOffAfter is how late a node must hear of a deletion to count as cut off from it.
const cutOffAfter = 10 * time.Second

// findUnrecordedFence asks the node's history for the last instance of the same name, because an older form signs no
// record when it deletes one.
func (h *Inheritance) findUnrecordedFence(ctx context.Context) error {
	records := h.Author.DeletedRecords()
	if h.Author.NumDeletions() <= len(records) {
		return nil
	}
	var last history.PastEvent
	err := h.Client.API().History(ctx, api.HistoryOptions{}, func(e history.PastEvent) error {
		if e.Kind == history.KindInstanceDeleted && e.Owner == h.Author.Owner() && e.Name == h.name {
			last = e
		}
		return nil
	})
	if err != nil && client.ExitCode(err) != api.ExitNotFound { // the first version keeps no history
		return fmt.Errorf("look up the fence of the deleted %s: %w", h.name, err)
	}
	if !last.Fence.IsZero() && last.Fence.IsValid() && !slices.ContainsFunc(records, func(r crdt.Record) bool { return r.Spec.ID == last.Instance }) {
		h.sources = append(h.sources, Source{Spec: crdt.Spec{ID: last.Instance, Name: h.name, Fence: last.Fence}, Deletion: &crdt.Record{}})
	}
	return nil
}

// AddMissedFences gives deleted sources the limits that were set on the other side of a split. Every host has confirmed
// those, so it asks the former hosts that are alive.
func AddMissedFences(ctx context.Context, c *client.Client, sources []Source) error {
	for i := range sources {
		s := &sources[i]
		if s.Deletion == nil || s.Deletion.Time.IsZero() || s.Spec.IsConfidential() {
			continue
		}
		hosts, err := listLiveHosts(ctx, c, s.Spec.ID)
		if err != nil {
			return fmt.Errorf("look up the hosts of %s: %w", s, err)
		}
		ask, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
		for _, host := range hosts {
			if missed, err := askMissedFence(ask, c, host, s.Deletion); err == nil { // a silent host must not block a ship
				s.Spec.Fence = s.Spec.Fence.Narrow(missed)
			}
		}
		cancel()
	}
	return ctx.Err()
}

// listLiveHosts returns the nodes that have run an instance and know fences, the latest first.
func listLiveHosts(ctx context.Context, c *client.Client, instance string) (hosts []stmt.Key, _ error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	err = c.API().History(ctx, api.HistoryOptions{Instance: instance, Placement: true}, func(e history.PastEvent) error {
		for _, k := range slices.Concat(e.Before, e.After) {
			if !slices.Contains(hosts, k) && slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Key == k && n.Live == "alive" && EnforcesFences(n) }) {
				hosts = slices.Insert(hosts, 0, k)
			}
		}
		return nil
	})
	if client.ExitCode(err) == api.ExitNotFound { // the first version keeps no history
		err = nil
	}
	return hosts, err
}

// askMissedFence returns the last fence that a host knew, unless the signer of the deletion knew it too.
func askMissedFence(ctx context.Context, c *client.Client, host stmt.Key, deletion *crdt.Record) (missed fence.Fence, _ error) {
	node, err := c.APIOf(ctx, host)
	if err != nil {
		return missed, err
	}
	err = node.History(ctx, api.HistoryOptions{Instance: deletion.Spec.ID}, func(e history.PastEvent) error {
		if e.Kind == history.KindInstanceDeleted && e.Fence.IsValid() && (e.Generation > deletion.Spec.Generation || e.Time.Sub(deletion.Time) > cutOffAfter) {
			missed = e.Fence
		}
		return nil
	})
	return missed, err
}
