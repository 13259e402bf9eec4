package servers

import (
	"context"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/codes"
)

// weighSetAside finds the owner's data that a live node keeps for a restore or a rollback. No drain moves
// that data. A node lists it only to its owner.
func (w *weigher) weighSetAside(ctx context.Context, c *client.Client) error {
	here, err := listDeletedVolumes(ctx, c, w.node)
	if ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		w.lose(advice.Textf("to see why: {form doctor}"), "it does not tell whether it has volumes of deleted instances: %v", err)
		return nil
	}
	if len(here) > 0 {
		var mu sync.Mutex
		var elsewhere []api.LeftVolumes
		var g errgroup.Group
		g.SetLimit(16)
		for _, n := range w.nodes {
			g.Go(func() error {
				list, _ := listDeletedVolumes(ctx, c, n) // the copy of a silent node does not count
				mu.Lock()
				defer mu.Unlock()
				elsewhere = append(elsewhere, list...)
				return ctx.Err()
			})
		}
		if err := g.Wait(); err != nil {
			return err
		}
		w.addDeleted(here, elsewhere)
	}
	for _, i := range w.instances {
		if i.Owner != w.owner {
			continue
		}
		onNode := api.Instance{ID: i.ID, Replicas: []api.Replica{{Node: w.node.Key}}}
		found, err := c.SurveyDisks(ctx, onNode, false, client.BriefSurveyTimeout)
		if err != nil {
			return err
		}
		w.addEarlierDisks(i, found.Disks)
	}
	return nil
}

// listDeletedVolumes includes the volumes of VMs that are still shutting down.
func listDeletedVolumes(ctx context.Context, c *client.Client, n api.Node) (list []api.LeftVolumes, err error) {
	ctx, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
	defer cancel()
	node, err := c.APIOf(ctx, n.Key)
	if err != nil {
		return nil, err
	}
	list, err = node.DeletedVolumes(ctx)
	if client.Code(err) == codes.NoEndpoint { // such a node is below the floor and keeps no volumes, and its owner must be able to remove it
		return nil, nil
	}
	return list, err
}

// addDeleted judges the volumes of deleted instances on the node, given those on the other nodes.
func (w *weigher) addDeleted(here, elsewhere []api.LeftVolumes) {
	for _, v := range here {
		hasHolder, hasStandby := false, false
		for _, o := range elsewhere {
			// Volumes without copies have no origin, and those of two nodes then have nothing in common.
			if o.ID == v.ID && (v.Standby && !o.Standby && v.Origin == 0 || v.Origin != 0 && o.Origin == v.Origin && o.Epoch >= v.Epoch) {
				hasHolder, hasStandby = hasHolder || !o.Standby, hasStandby || o.Standby
			}
		}
		name := clip.Printable(v.Name)
		switch {
		case hasHolder, hasStandby && v.Standby:
		case hasStandby:
			w.warn("only a standby's copy of the deleted %s/%d will be left, and it may lack the last writes\n"+
				"hint: if you need that data, first run: {form restore --deleted %[1]s}", name, v.Slot)
		default:
			w.lose(advice.Textf("first bring %s back: {form restore --deleted %[1]s}; or give its volumes up: {form disk erase %[1]s}", name),
				"the volumes of the deleted %s/%d exist only on this node", name, v.Slot)
		}
	}
}

// addEarlierDisks warns of an instance's set-aside disks and checkpoints on the node.
func (w *weigher) addEarlierDisks(i api.Instance, disks []client.NodeDisk) {
	if slices.ContainsFunc(disks, func(d client.NodeDisk) bool {
		return d.State == api.DiskAside || d.State == api.DiskCheckpoint || d.State == api.DiskVolumesLeft
	}) {
		w.warn("the set-aside disks and checkpoints of %s on this node do not move, so no rollback or restore can use them afterwards\n"+
			"hint: to list them: {form disk ls %[1]s}", i.Name)
	}
}
