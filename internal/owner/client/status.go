package client

import (
	"context"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

// ListInstances returns the instances of an owner by name, with an entry for each compose service. nil means all owners.
func (c *Client) ListInstances(ctx context.Context, owner *stmt.Key) ([]api.Instance, error) {
	list, err := c.API().Instances(ctx, owner)
	if err == nil {
		err = c.VerifyInstances(ctx, list)
	}
	if err != nil {
		return nil, err
	}
	list = append([]api.Instance{}, c.ListServices(ctx, list)...)
	slices.SortStableFunc(list, func(x, y api.Instance) int { return strings.Compare(x.Name, y.Name) })
	return list, nil
}

// FindByRefOrPack returns the instance that arg names, or for a CID all of the caller's instances
// that run the pack.
func (c *Client) FindByRefOrPack(ctx context.Context, arg string) ([]api.Instance, error) {
	if _, err := cid.Decode(arg); err != nil {
		h, err := ParseWholeRef(arg)
		if err != nil {
			return nil, err
		}
		i, err := c.FindWhole(ctx, h)
		return []api.Instance{c.DescribeService(ctx, i)}, err
	}
	owner, err := c.OwnerFilter()
	if err != nil {
		return nil, err
	}
	all, err := c.API().Instances(ctx, owner)
	if err != nil {
		return nil, err
	}
	list := slices.DeleteFunc(all, func(i api.Instance) bool { return i.Pack != arg })
	if len(list) == 0 {
		return nil, usererr.Errorf(api.ExitNotFound, "none of your instances runs pack %s", arg).
			Hint("to ship it: form ship %s", arg).Hint("to list your instances: form ls")
	}
	return list, c.VerifyInstances(ctx, list)
}

// WaitForStatus waits until none of the instances in list, from FindByRefOrPack, is pending. It
// returns their latest states.
func (c *Client) WaitForStatus(ctx context.Context, arg string, list []api.Instance) ([]api.Instance, error) {
	report := c.NewReporter(ctx, "waiting")
	defer report.Done()
	only := list[0].ID
	if _, err := cid.Decode(arg); err == nil {
		only = ""
	}
	err := c.Watch(ctx, only, func(w *Waiting) (bool, error) {
		var err error
		if list, err = c.FindByRefOrPack(ctx, arg); err != nil {
			return false, err
		}
		decided := true
		for _, i := range list {
			decided = decided && i.Status != api.StatusPending && !w.mayBeMended(i)
			report.Report(ctx, i)
		}
		return decided, nil
	})
	return list, err
}
