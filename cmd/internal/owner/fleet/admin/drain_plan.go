package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// PlanDrain tells what a drain would do with each replica that runs on a node.
func PlanDrain(ctx context.Context, c *client.Client, node stmt.Key) error {
	all, err := replicasOn(ctx, c, node, false)
	if err != nil {
		return err
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	confined, err := namesWithoutOtherHost(ctx, c, all)
	if err != nil {
		return err
	}
	var staying, leaving []remainingReplica
	for _, l := range all {
		switch {
		case slices.Contains(confined, l.name()):
		case whyNotMoved([]remainingReplica{l}, nodes, node) != "":
			staying = append(staying, l)
		default:
			leaving = append(leaving, l)
		}
	}
	name := c.NodeName(ctx, node)
	progress.Note(ctx, client.KindHosts, "%s runs %s, and accepts no new ones until you undrain it, even after a restart", name, phrase.Count(len(all), "replica"))
	describeDepartures(ctx, name, leaving)
	if len(staying) > 0 {
		progress.Warn(ctx, client.KindHosts, "%s will stay on %s%s", listReplicas(staying), name, whyNotMoved(staying, nodes, node))
	}
	if len(confined) > 0 {
		progress.Warn(ctx, client.KindHosts, "%s will stay on %s, because no other host is named", listNames(confined), name)
	}
	return nil
}

// describeDepartures tells what becomes of the data of replicas that leave a node.
func describeDepartures(ctx context.Context, node string, leaving []remainingReplica) {
	var copied, emptied, dataless []remainingReplica
	for _, l := range leaving {
		switch {
		case l.copied:
			copied = append(copied, l)
		case appinfo.MayHaveData(l.replica):
			emptied = append(emptied, l)
		default:
			dataless = append(dataless, l)
		}
	}
	if len(copied) > 0 {
		progress.Note(ctx, client.KindCopies, "%s will go to another node, with all data", listReplicas(copied))
	}
	if len(dataless) > 0 {
		progress.Note(ctx, client.KindHosts, "%s will start on another node, and will leave no data behind", listReplicas(dataless))
	}
	if len(emptied) > 0 {
		progress.Warn(ctx, client.KindDisk, "%s will start on another node with an empty disk; %s sets the files that were written so far aside for seven days\n"+
			"hint: to take the files along, the owner first turns copies on: {form update %s --replicate sync}", listReplicas(emptied), node, emptied[0].instance)
	}
}

func (l remainingReplica) name() string { return fmt.Sprintf("%s/%d", l.instance, l.replica.Slot) }

func listReplicas(list []remainingReplica) string {
	return listNames(lists.Map(list, remainingReplica.name))
}

// maxListed keeps a plan about a full node readable.
const maxListed = 50

func listNames(names []string) string {
	if names = slices.Sorted(slices.Values(names)); len(names) > maxListed {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxListed], ", "), len(names)-maxListed)
	}
	return strings.Join(names, ", ")
}
