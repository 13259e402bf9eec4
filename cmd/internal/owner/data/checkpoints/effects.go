package checkpoints

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/lists"
)

// DescribeCreate tells which nodes would keep a new checkpoint of each replica.
func DescribeCreate(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica) {
	for _, r := range replicas {
		nodes := c.NodeName(ctx, r.Node)
		for _, standby := range r.Copies {
			nodes += " and " + c.NodeName(ctx, standby.Node)
		}
		progress.Note(ctx, client.KindDisk, "the checkpoint of %s/%d is kept on %s, and nowhere else; the app keeps running", i.Name, r.Slot, nodes)
	}
}

// PlanDelete tells which nodes would lose a checkpoint. It changes nothing.
func PlanDelete(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica, name string) error {
	survey, err := c.SurveyDisks(ctx, i, true, client.BriefSurveyTimeout)
	if err != nil {
		return err
	}
	found := lists.Filter(survey.Disks, func(d client.NodeDisk) bool {
		return d.State == api.DiskCheckpoint && d.Name == name && slices.ContainsFunc(replicas, func(r api.Replica) bool { return r.Slot == d.Slot })
	})
	if nodes := lists.Unique(lists.Map(found, func(d client.NodeDisk) string { return c.NodeName(ctx, d.Node) })); len(nodes) > 0 {
		progress.Note(ctx, client.KindDisk, "the data that only %s has is erased on %s; the present data of %s and its other checkpoints stay",
			name, strings.Join(nodes, ", "), i.Name)
	}
	c.NoteSilentNodes(ctx, survey)
	return nil
}

// Replacement is what a checkpoint or a backup replaces in an instance that exists.
type Replacement struct {
	Name, Source                               string // name the instance and the copy in messages
	ReplacesVolumes, ReplacesDisk, ChangesPack bool
	LeftOut                                    Omission
}

// Describe tells which parts return, and which stay.
func (r Replacement) Describe(ctx context.Context) {
	name := r.Name
	if r.ReplacesVolumes {
		progress.Note(ctx, client.KindRestore, "the volumes of %s get the content of %s, without what was written since", name, r.Source)
	}
	if r.ReplacesDisk {
		progress.Note(ctx, client.KindDisk, "the disk of %s gets the content of %s", name, r.Source)
	} else {
		progress.Note(ctx, client.KindDisk, "the disk of %s stays as it is", name)
	}
	if r.ChangesPack {
		progress.Note(ctx, client.KindRestore, "%s returns to the release on which %s was made", name, r.Source)
	}
	r.LeftOut.warn(ctx, "")
}

// Describe tells what Restore would replace, and how the owner could undo that.
func (p *RestorePlan) Describe(ctx context.Context) {
	r := Replacement{Name: p.inst.Name, Source: "checkpoint " + p.name, ReplacesDisk: p.ReplacesDisk, ChangesPack: p.ChangesPack, LeftOut: p.LeftOut}
	for _, d := range p.disks {
		r.ReplacesVolumes = r.ReplacesVolumes || d.HasVolumes
	}
	r.Describe(ctx)
	next := "restarts"
	if p.Starts {
		next = "starts, although it is stopped now"
	}
	progress.Note(ctx, client.KindRestore, "the present content becomes a new checkpoint, and %s %s", p.inst.Name, next)
}
