package admin

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Refuse makes the local node refuse an owner or an instance, or with undo no longer. target is an
// owner's peer ID, or a reference to any owner's instance.
func Refuse(ctx context.Context, c *client.Client, target, reason string, undo bool) (api.Refused, error) {
	r, err := PlanRefusal(ctx, c, target, undo)
	if err != nil {
		return api.Refused{}, err
	}
	r.Reason = reason
	return c.API().Refuse(ctx, r)
}

// PlanRefusal tells which replicas Refuse would stop, and what becomes of their data.
func PlanRefusal(ctx context.Context, c *client.Client, target string, undo bool) (api.RefuseRequest, error) {
	r, err := findRefused(ctx, c, target, undo)
	if err != nil || undo {
		return r, err
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return r, err
	}
	all, err := replicasOn(ctx, c, self.Node.Key, false)
	if err != nil {
		return r, err
	}
	all = lists.Filter(all, func(l remainingReplica) bool {
		return l.named.Owner == r.Owner && (r.Instance == "" || l.named.ID == r.Instance)
	})
	name := c.NodeName(ctx, self.Node.Key)
	progress.Note(ctx, client.KindHosts, "%s stops %s, and serves none of the refused sites, until you undo the refusal", name, phrase.Count(len(all), "replica"))
	describeDepartures(ctx, name, lists.Filter(all, func(l remainingReplica) bool { return !l.hasData }))
	if pinned := namesWithData(all); len(pinned) > 0 {
		progress.Warn(ctx, client.KindDisk, "only %s has the data of %s, so no other node takes over; nothing is deleted", name, listNames(pinned))
	}
	return r, nil
}

func findRefused(ctx context.Context, c *client.Client, target string, undo bool) (api.RefuseRequest, error) {
	r := api.RefuseRequest{Undo: undo}
	refusals, err := c.API().Refusals(ctx) // fails first if the caller is not the node's operator
	if err != nil {
		return r, err
	}
	if r.Owner, err = stmt.ParseKey(target); err == nil {
		if _, err := c.FindNode(ctx, target); err == nil && !undo {
			return r, usererr.Errorf(api.ExitUsage, "%s is a node, not an owner", target).Hint("to list the owners: {form ls --all}")
		}
		return r, nil
	}
	all, err := c.API().Instances(ctx, nil)
	if err != nil {
		return r, err
	}
	h, err := client.ParseWholeRef(target)
	if err == nil && h.IsDomain() {
		var settings stmt.Settings
		if _, settings, err = c.NetworkSettings(ctx); err == nil {
			h, err = h.InZone(settings.Full().Zone)
		}
	}
	if err != nil {
		return r, err
	}
	all = slices.DeleteFunc(all, func(i api.Instance) bool { return !h.Owner.IsZero() && i.Owner != h.Owner })
	var refused []api.Instance // these may have been deleted since
	for _, old := range refusals {
		refused = append(refused, api.Instance{ID: old.Instance, Name: old.Name, Owner: old.Owner, Status: "refused"})
	}
	found := client.MatchInstances(refused, h.Name)
	if !undo || len(found) == 0 {
		found = client.MatchInstances(all, h.Name) // the caller's own get no preference: a stranger may use the same name
	}
	if len(found) == 0 && !undo {
		if found, err = findStillRunning(ctx, c, h); err != nil {
			return r, err
		}
	}
	switch len(found) {
	case 0:
		return r, usererr.Errorf(api.ExitNotFound, "%q is neither an instance nor an owner's peer ID", target).Hint("to list both: {form ls --all}")
	case 1:
		r.Owner, r.Instance = found[0].Owner, found[0].ID
		return r, nil
	}
	return r, client.AmbiguousInstanceError(target, found)
}

// findStillRunning finds the deleted instances whose VMs still shut down on the local node.
func findStillRunning(ctx context.Context, c *client.Client, h client.Ref) ([]api.Instance, error) {
	loads, err := c.API().Loads(ctx, api.UsageOptions{})
	var running []api.Instance
	for _, l := range loads {
		isListed := slices.ContainsFunc(running, func(i api.Instance) bool { return i.ID == l.Instance })
		if l.State == api.LoadRunning && !isListed && (h.Owner.IsZero() || l.Owner == h.Owner) {
			running = append(running, api.Instance{ID: l.Instance, Name: l.Name, Owner: l.Owner, Status: "deleted"})
		}
	}
	return client.MatchInstances(running, h.Name), err
}
