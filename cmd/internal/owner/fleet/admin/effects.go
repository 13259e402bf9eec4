package admin

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
)

// PlanVouch tells which instances a vouch would open to a node, and refuses what Vouch would refuse.
func PlanVouch(ctx context.Context, c *client.Client, node string) error {
	key, err := c.Key()
	if err != nil {
		return err
	}
	me := stmt.KeyOf(key)
	v, err := draftVouch(ctx, c, me, VouchRequest{Node: node})
	if err != nil {
		return err
	}
	all, err := c.API().Instances(ctx, nil)
	if err != nil {
		return err
	}
	var names []string
	for _, i := range all {
		if slices.Contains(i.Spec.Operators, me) {
			names = append(names, i.Name)
		}
	}
	progress.Note(ctx, client.KindHosts, "%s becomes a host of every instance that names your key with --on; "+
		"its operator can read their disks and secrets, unless they are confidential", c.NodeName(ctx, v.Node))
	if len(names) > 0 {
		progress.Note(ctx, client.KindHosts, "these instances name your key now: %s", listNames(names))
	}
	return nil
}

// PlanDeviceRemoval tells what RemoveDevice would end.
func PlanDeviceRemoval(ctx context.Context, c *client.Client, key stmt.Key) error {
	devices, err := Devices(ctx, c)
	for _, d := range devices {
		if d.Key == key {
			progress.Note(ctx, client.KindMembers, "every node closes the connections of %s, and you can never add that key again; its earlier changes stay",
				key.Short())
		}
	}
	return err
}

// PlanReadmission tells what a removed owner would get back. It says nothing about any other key.
func PlanReadmission(ctx context.Context, c *client.Client, key stmt.Key) error {
	members, err := c.API().Members(ctx)
	if slices.ContainsFunc(members, func(m api.Member) bool { return m.Key == key && m.CanReturn }) {
		progress.Note(ctx, client.KindMembers, "%s gets its instances back, and also their disks if it was removed less than seven days ago", key.Short())
	}
	return err
}
