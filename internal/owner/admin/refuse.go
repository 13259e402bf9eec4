package admin

import (
	"context"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

// Refuse makes the local node refuse an owner or an instance, or with undo no longer. target is an
// owner's peer ID, or a reference to any owner's instance.
func Refuse(ctx context.Context, c *client.Client, target, reason string, undo bool) (api.Refused, error) {
	refusals, err := c.API().Refusals(ctx) // fails first if the caller is not the node's operator
	if err != nil {
		return api.Refused{}, err
	}
	r := api.RefuseRequest{Reason: reason, Undo: undo}
	if r.Owner, err = stmt.ParseKey(target); err == nil {
		if _, err := c.FindNode(ctx, target); err == nil && !undo {
			return api.Refused{}, usererr.Errorf(api.ExitUsage, "%s is a node, not an owner", target).Hint("to list the owners: {form ls --all}")
		}
		return c.API().Refuse(ctx, r)
	}
	all, err := c.API().Instances(ctx, nil)
	if err != nil {
		return api.Refused{}, err
	}
	h, err := client.ParseWholeRef(target)
	if err == nil && h.IsDomain() {
		var settings stmt.Settings
		if _, settings, err = c.NetworkSettings(ctx); err == nil {
			h, err = h.InZone(settings.Full().Zone)
		}
	}
	if err != nil {
		return api.Refused{}, err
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
			return api.Refused{}, err
		}
	}
	switch len(found) {
	case 0:
		return api.Refused{}, usererr.Errorf(api.ExitNotFound, "%q is neither an instance nor an owner's peer ID", target).Hint("to list both: {form ls --all}")
	case 1:
		r.Owner, r.Instance = found[0].Owner, found[0].ID
		return c.API().Refuse(ctx, r)
	}
	return api.Refused{}, client.AmbiguousInstanceError(target, found)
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
