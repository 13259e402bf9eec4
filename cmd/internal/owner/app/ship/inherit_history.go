package ship

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// The record of a deletion may be missing, or lack a protection. The nodes' histories then have it. They can only narrow
// what a successor gets, so their word is enough.

// findUnrecordedFence asks the node's history for the last instance of the same name, because a stored deletion may have
// no record.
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
	if err != nil {
		return fmt.Errorf("look up the fence of the deleted %s: %w", h.name, err)
	}
	if !last.Fence.IsZero() && last.Fence.IsValid() && !slices.ContainsFunc(records, func(r crdt.Record) bool { return r.Spec.ID == last.Instance }) {
		h.sources = append(h.sources, Source{Spec: appspec.Spec{
			ID:     last.Instance,
			Policy: appspec.Policy{Name: h.name, Fence: last.Fence},
		}, Deletion: &crdt.Record{}})
	}
	return nil
}

// FindMissed returns further sources, with the fences, hosts and passwords that deleted ones got on the other side of a
// split. A command confirms such a change only once the hosts know it, so FindMissed asks the former hosts that are alive.
func FindMissed(ctx context.Context, c *client.Client, sources ...Source) (missed []Source, _ error) {
	for _, s := range sources {
		if s.Deletion == nil || s.Deletion.Time.IsZero() {
			continue
		}
		hosts, err := listLiveHosts(ctx, c, s.Spec.ID)
		if err != nil {
			return nil, fmt.Errorf("look up the hosts of %s: %w", s, err)
		}
		ask, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
		for _, host := range hosts {
			if found, err := askMissed(ask, c, host, s); err == nil { // a silent host must not block a ship
				missed = append(missed, found...)
			}
		}
		cancel()
	}
	return missed, ctx.Err()
}

// listLiveHosts returns the nodes that have run an instance, the latest first.
func listLiveHosts(ctx context.Context, c *client.Client, instance string) (hosts []stmt.Key, _ error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	err = c.API().History(ctx, api.HistoryOptions{Instance: instance, Placement: true}, func(e history.PastEvent) error {
		for _, k := range slices.Concat(e.Before, e.After) {
			if !slices.Contains(hosts, k) && slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Key == k && n.Live == "alive" }) {
				hosts = slices.Insert(hosts, 0, k)
			}
		}
		return nil
	})
	return hosts, err
}

// askMissed returns a source with the protections that a host has seen change more often than the signer of a deletion,
// if there are any.
func askMissed(ctx context.Context, c *client.Client, host stmt.Key, s Source) (missed []Source, _ error) {
	node, err := c.APIOf(ctx, host)
	if err != nil {
		return nil, err
	}
	err = node.History(ctx, api.HistoryOptions{Instance: s.Spec.ID}, func(e history.PastEvent) error {
		known, spec := s.Spec.Turns, appspec.Spec{ID: s.Spec.ID, Name: s.Spec.Name}
		if e.Turns.Fence > known.Fence && e.Fence.IsValid() {
			spec.Fence = e.Fence
		}
		var claimed []stmt.Key
		if e.Turns.Hosts > known.Hosts && len(s.Spec.Operators) > 0 {
			spec.Operators = e.Hosts // a successor gets only those that the record names too
		} else if e.Turns.Hosts > known.Hosts {
			claimed = e.Hosts
		}
		if e.Turns.Password > known.Password && e.HadPassword {
			spec.Labels = map[string]string{sitepass.Label: sitepass.Checked}
		}
		if !spec.Fence.IsZero() || len(spec.Operators)+len(claimed)+len(spec.Labels) > 0 {
			missed = []Source{{Predecessor: s.Predecessor, Spec: spec, Deletion: &crdt.Record{}, address: s.address, claimedHosts: claimed}}
		}
		return nil
	})
	return missed, err
}

// RefuseClaimedHosts fails if only a node's word names the hosts of a source. A hostile node could name itself.
func RefuseClaimedHosts(ctx context.Context, c *client.Client, sources []Source) error {
	for _, s := range sources {
		if len(s.claimedHosts) > 0 && !s.SkipHosts {
			return usererr.Errorf(api.ExitUsage, "a node reports that %s had the hosts %s, and this machine cannot verify that; nothing was changed",
				s, c.NodeNames(ctx, s.claimedHosts)).
				Hint("if they are right, run the command with --on %s", strings.Join(HostsOf(s.claimedHosts), ","))
		}
	}
	return nil
}
