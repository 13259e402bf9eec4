package hosting

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// WarnDisksLeftBehind names the nodes that have set-aside disks of an instance, and that the hosts in next
// exclude. It asks only the nodes that the instance uses or names now.
func WarnDisksLeftBehind(ctx context.Context, c *client.Client, now api.Instance, next List) error {
	asked := api.Instance{ID: now.ID}
	for _, k := range slices.Concat(appinfo.PresentHosts(now), now.Spec.Operators) {
		if n, known := next.Find(k); known && n.Live != "dead" && !next.Allows(n) {
			asked.Replicas = append(asked.Replicas, api.Replica{Node: k})
		}
	}
	disks, err := c.SurveyDisks(ctx, asked, false, client.BriefSurveyTimeout)
	if err != nil {
		return err
	}
	var nodes []stmt.Key
	for _, d := range disks.Disks {
		if d.State == api.DiskAside && !slices.Contains(nodes, d.Node) {
			nodes = append(nodes, d.Node)
		}
	}
	if len(nodes) > 0 {
		progress.Warn(ctx, client.KindHosts, "the disks of earlier releases of %s stay on %s; {form disk rollback} can use them only while that node is a host\n"+
			"hint: to list them: {form disk ls %[1]s}", now.Name, c.NodeNames(ctx, nodes))
	}
	return nil
}

// HintMoveBack adds to e the commands that bring a replica with copies back to a node. then says what
// follows the move, and may be empty.
func HintMoveBack(ctx context.Context, c *client.Client, e *usererr.Error, i api.Instance, slot int, node stmt.Key, then string) *usererr.Error {
	name := c.NodeName(ctx, node)
	if len(i.Spec.Operators) > 0 {
		l, err := Load(ctx, c, PlacementOf(i))
		n, _ := l.Find(node)
		if err != nil {
			progress.Warn(ctx, client.KindHosts, "cannot tell whether %s is still a host of %s: %v", name, i.Name, err)
		} else if !l.Allows(n) {
			e.Hint("%s is no longer a host of %s; first name it again: {form update %[2]s --on %[3]s,%[1]s}", name, i.Name, hostsFlagOf(ctx, c, l))
		}
	}
	return e.Hint("move the replica back%s: {form move %s/%d --to %s}", then, i.Name, slot, name)
}

// ThenRunAgain ends a hint whose step must precede the command that has failed.
const ThenRunAgain = ", and run the command again"

// hostsFlagOf returns the value of --on that names the hosts of l.
func hostsFlagOf(ctx context.Context, c *client.Client, l List) string {
	var words []string
	for _, k := range l.Spec.Operators {
		if _, isNode := l.Find(k); isNode {
			words = append(words, c.NodeName(ctx, k))
		} else if k == l.Spec.Owner {
			words = append(words, client.OwnHosts)
		} else {
			words = append(words, k.String())
		}
	}
	return strings.Join(words, ",")
}
