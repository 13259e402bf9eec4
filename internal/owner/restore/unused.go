package restore

import (
	"context"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/owner/appinfo"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/owner/rollback"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
)

// A node that returns after its replica was restored elsewhere still has the earlier volumes. Deleted gives
// them to a new instance, as if their instance had just been deleted.

// recordOfLiving returns the edit.LastRecord of the instance that h names, or a zero one if it does not exist.
func recordOfLiving(ctx context.Context, c *client.Client, h client.Ref) (crdt.Record, error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return crdt.Record{}, err
	}
	for _, s := range au.Instances() {
		if s.ID == h.Name || s.Name == h.Name {
			if au, err = c.LoadAuthorFor(ctx, s.ID); err != nil {
				return crdt.Record{}, err
			}
			return edit.LastRecord(ctx, c, au, s.ID)
		}
	}
	return crdt.Record{}, nil
}

// findUnused returns the newest volumes that a replica of s has left behind. Their ID is "" if there are none, or if
// h also names a deleted instance.
func findUnused(ctx context.Context, c *client.Client, h client.Ref, s crdt.Spec) (found deletedVolumes, err error) {
	if deleted, _, err := surveyDeleted(ctx, c); err != nil || slices.ContainsFunc(deleted, func(v deletedVolumes) bool { return v.belongTo(h) }) {
		return found, err
	}
	i, err := c.API().Instance(ctx, s.ID)
	if err != nil {
		return found, err
	}
	survey, err := rollback.Disks(ctx, c, i)
	if err != nil {
		return found, err
	}
	for _, d := range survey.Disks {
		isReplaced := !slices.Contains(i.Spec.Restoring, d.Slot) && slices.ContainsFunc(survey.Disks, func(o client.NodeDisk) bool {
			return o.Slot == d.Slot && o.Node != d.Node && o.State == api.DiskVolumes && o.HasData
		})
		if d.State == api.DiskVolumesLeft && d.Bytes > 0 && isReplaced && (h.Slot < 0 || h.Slot == d.Slot) && (found.ID == "" || appinfo.CompareTimes(d.Since, found.Since) > 0) {
			found = deletedVolumes{node: d.Node, LeftVolumes: api.LeftVolumes{ID: plan.VMID(s.ID, d.Slot), Name: s.Name, Slot: d.Slot, Pack: s.Pack, Bytes: d.Bytes, Used: d.Used, Since: d.Since}}
		}
	}
	if found.ID != "" {
		progress.Note(ctx, client.KindRestore, "using the volumes that %s/%d has left on %s; %[1]s itself does not change", s.Name, found.Slot, c.NodeName(ctx, found.node))
	}
	return found, nil
}
