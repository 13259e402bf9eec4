package client

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// warnDisksLeftBehind names the nodes that have set-aside disks of an instance, and that the hosts in next
// exclude. It asks only the nodes that the instance uses or names now.
func (c *Client) warnDisksLeftBehind(ctx context.Context, now api.Instance, next hostList) error {
	asked := api.Instance{ID: now.ID}
	for _, k := range slices.Concat(presentHosts(now), now.Spec.Operators) {
		if n, known := next.find(k); known && n.Live != "dead" && !next.allows(n) {
			asked.Replicas = append(asked.Replicas, api.Replica{Node: k})
		}
	}
	disks, err := c.SurveyDisks(ctx, asked, false, BriefSurveyTimeout)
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
		progress.Warn(ctx, KindHosts, "the disks of earlier releases of %s stay on %s; form manage rollback can use them only while that node is a host\nhint: to list them: form manage disk ls %[1]s", now.Name, c.nodeNames(ctx, nodes))
	}
	return nil
}

// hintMoveBack adds to e the commands that bring a replica with copies back to a node. then says what
// follows the move, and may be empty.
func (c *Client) hintMoveBack(ctx context.Context, e *usererr.Error, i api.Instance, slot int, node stmt.Key, then string) *usererr.Error {
	name := c.NodeName(ctx, node)
	if len(i.Spec.Operators) > 0 {
		l, err := c.listHosts(ctx, hostsSpec(i))
		if n, _ := l.find(node); err != nil {
			progress.Warn(ctx, KindHosts, "cannot tell whether %s is still a host of %s: %v", name, i.Name, err)
		} else if !l.allows(n) {
			e.Hint("%s is no longer a host of %s; first name it again: form manage update %[2]s --on %[3]s,%[1]s", name, i.Name, c.hostsFlagOf(ctx, l))
		}
	}
	return e.Hint("move the replica back%s: form manage move %s/%d --to %s", then, i.Name, slot, name)
}

const thenRunAgain = ", and run the command again"

// hostsFlagOf returns the value of --on that names the hosts of l.
func (c *Client) hostsFlagOf(ctx context.Context, l hostList) string {
	var words []string
	for _, k := range l.spec.Operators {
		if _, isNode := l.find(k); isNode {
			words = append(words, c.NodeName(ctx, k))
		} else if k == l.spec.Owner {
			words = append(words, OwnHosts)
		} else {
			words = append(words, k.String())
		}
	}
	return strings.Join(words, ",")
}
