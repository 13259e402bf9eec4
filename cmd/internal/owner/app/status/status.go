// Package status lists instances, and says what the owner can do about their troubles.
//
// It changes nothing. Its texts are for people; programs decide by codes.
package status

import (
	"context"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// ListInstances returns the instances of an owner by name, with an entry for each compose service. nil means all owners.
func ListInstances(ctx context.Context, c *client.Client, owner *stmt.Key) ([]api.Instance, error) {
	list, err := c.API().Instances(ctx, owner)
	if err == nil {
		err = c.VerifyInstances(ctx, list)
	}
	if err != nil {
		return nil, err
	}
	list = append([]api.Instance{}, guests.ListServices(ctx, c, c.AllWithDetails(ctx, list))...)
	slices.SortStableFunc(list, func(x, y api.Instance) int { return strings.Compare(x.Name, y.Name) })
	return list, nil
}

// FindByRefOrPack returns the instance that arg names, or for a CID all of the caller's instances
// that run the pack.
func FindByRefOrPack(ctx context.Context, c *client.Client, arg string) ([]api.Instance, error) {
	if _, err := cid.Decode(arg); err != nil {
		h, err := client.ParseWholeRef(arg)
		if err != nil {
			return nil, err
		}
		i, err := c.FindWhole(ctx, h)
		return []api.Instance{guests.DescribeService(ctx, c, i)}, err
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
			Hint("to ship it: {form ship %s}", arg).Hint("to list your instances: {form ls}")
	}
	return list, c.VerifyInstances(ctx, list)
}
