package lifecycle

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// PlanDelete tells what Delete would end, and which data the nodes would keep. It changes nothing.
func PlanDelete(ctx context.Context, c *client.Client, i api.Instance) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	name := cmp.Or(i.RunsIn, i.Name)
	if services := appinfo.ListServiceInstances(i); len(services) > 1 {
		progress.Warn(ctx, client.KindSharedVM, "this deletes %s, which share a VM", strings.Join(services, ", "))
	}
	if len(i.Public) > 0 {
		urls := lists.Join(i.Public, ", ", func(u api.PublicURL) string { return u.URL })
		progress.Note(ctx, client.KindHosts, "visitors will no longer reach %s at %s", name, urls)
	}
	if err := describeEnds(ctx, c, i, 0, progress.Note); err != nil {
		return err
	}
	progress.Note(ctx, client.KindRestore, "the logs of %s are deleted; to bring it back with its settings, its secrets and the data that nodes keep: "+
		"{form restore --deleted %[1]s}", name)
	return nil
}

// PlanScale tells which replicas Scale would add or end, and what becomes of their data. It changes nothing.
func PlanScale(ctx context.Context, c *client.Client, i api.Instance, replicas int, separatesData bool) error {
	name, now := cmp.Or(i.RunsIn, i.Name), i.Desired.Replicas
	switch {
	case replicas > now:
		if !separatesData {
			if err := cmp.Or(c.RequireOwner(i), RefuseSplit(ctx, c, i, replicas, i.Spec.Partition)); err != nil {
				return err
			}
		}
		progress.Note(ctx, client.KindHosts, "%s gets %s; each needs a node of its own, and starts without the data of the others",
			name, phrase.Count(replicas-now, "more replica"))
	case replicas < now:
		progress.Note(ctx, client.KindHosts, "%s loses %s, and keeps those with the lowest numbers", name, phrase.Count(now-replicas, "replica"))
		return describeEnds(ctx, c, i, replicas, progress.Warn)
	}
	return nil
}

// describeEnds tells what the nodes keep of the replicas from the slot first on. tell emits the lines about kept data.
func describeEnds(ctx context.Context, c *client.Client, i api.Instance, first int, tell func(context.Context, progress.Kind, string, ...any)) error {
	survey, err := c.SurveyDisks(ctx, i, false, client.BriefSurveyTimeout)
	if err != nil {
		return err
	}
	name := cmp.Or(i.RunsIn, i.Name)
	for _, r := range i.Replicas {
		switch node, data := c.NodeName(ctx, r.Node), describeData(survey, r, i.Locked); {
		case r.Slot < first:
		case slices.Contains(survey.Silent, r.Node):
			progress.Warn(ctx, client.KindSilent, "%s does not tell which data %s/%d has there", node, name, r.Slot)
		case data == "":
			progress.Note(ctx, client.KindDisk, "%s/%d has no data that %s would keep", name, r.Slot, node)
		default:
			tell(ctx, client.KindDisk, "%s sets %s of %s/%d aside for seven days, and then erases that data", node, data, name, r.Slot)
		}
	}
	for _, slot := range survey.Idle {
		if slot >= first {
			tell(ctx, client.KindDisk, "no node runs %s/%d now; its former nodes erase its data within seven days", name, slot)
		}
	}
	return nil
}

// describeData names the disks of a replica that have data, or returns "". A locked guest erases its own disk.
func describeData(survey client.DiskSurvey, r api.Replica, isLocked bool) string {
	var parts []string
	for _, d := range survey.Disks {
		switch {
		case d.Node != r.Node || d.Slot != r.Slot || !d.HasData:
		case d.State == api.DiskVolumes:
			parts = append(parts, "the volumes"+describeUse(d))
		case d.State == api.DiskInUse && !isLocked && r.Written != codes.WrittenNothing:
			parts = append(parts, "the disk"+describeUse(d))
		}
	}
	return strings.Join(parts, " and ")
}

func describeUse(d client.NodeDisk) string {
	if d.Used == 0 {
		return ""
	}
	return " (" + phrase.Bytes(d.Used) + ")"
}
