package edit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// compactionPause is how long a Client makes no further attempt after one has failed.
const compactionPause = 5 * time.Minute

type compaction struct {
	mu       sync.Mutex
	failedAt time.Time
}

// CompactDeletions lets the nodes forget the owner's old deletions, if au shows that this is due. Call it after
// au.Create, also if that failed. A failure is only a warning, because there is room for thousands of further instances.
func CompactDeletions(ctx context.Context, c *client.Client, au *crdt.Author) {
	last := client.State[compaction](c)
	if !au.NeedsCompaction() || !last.mu.TryLock() {
		return
	}
	defer last.mu.Unlock()
	if time.Since(last.failedAt) < compactionPause {
		return
	}
	if err := compactDeletions(ctx, c); err != nil && ctx.Err() == nil {
		last.failedAt = time.Now()
		progress.Warn(ctx, client.KindShip, "cannot shorten your list of deleted instances, which has room for about 20,000: %v\n"+
			"hint: start, upgrade or remove that node; see {form node ls}", err)
	}
}

func compactDeletions(ctx context.Context, c *client.Client) error {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil || !au.NeedsCompaction() {
		return err
	}
	records, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	nodes, err := listMemberNodes(ctx, c.API())
	if err != nil {
		return err
	}
	answers := make([][][]byte, len(nodes))
	g, asking := errgroup.WithContext(ctx)
	g.SetLimit(16)
	for i, node := range nodes {
		g.Go(func() (err error) {
			if !slices.ContainsFunc(records, func(n api.Node) bool { return n.Key == node && n.Live != "dead" }) {
				return fmt.Errorf("node %s is dead", c.NodeName(ctx, node))
			} else if answers[i], err = askForStatements(asking, c, au.Owner(), node, nodes); err != nil {
				return fmt.Errorf("node %s: %w", c.NodeName(ctx, node), err)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	raws, err := au.Compact(answers)
	if err != nil {
		return err
	}
	return submitToAll(ctx, c, nodes, raws)
}

// submitToAll does not leave a cutoff to gossip. One node could hold it back, and later end an instance with it.
func submitToAll(ctx context.Context, c *client.Client, nodes []stmt.Key, raws [][]byte) error {
	var g errgroup.Group // one node's refusal must not keep it from the others
	g.SetLimit(16)
	for _, node := range nodes {
		g.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, time.Minute)
			defer cancel()
			n, err := c.APIOf(ctx, node)
			if err == nil {
				err = submitInBatches(ctx, n, raws)
			}
			if err != nil {
				return fmt.Errorf("node %s: %w", c.NodeName(ctx, node), err)
			}
			return nil
		})
	}
	return g.Wait()
}

// askForStatements returns an owner's statements on one node. It fails unless that node agrees about the list of nodes.
func askForStatements(ctx context.Context, c *client.Client, owner, node stmt.Key, nodes []stmt.Key) ([][]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
	defer cancel()
	n, err := c.APIAboveFloor(ctx, node)
	if err != nil {
		return nil, err
	}
	if known, err := listMemberNodes(ctx, n); err != nil || !slices.Equal(known, nodes) {
		return nil, cmp.Or(err, errors.New("it has a different list of nodes"))
	}
	return n.OwnerStatements(ctx, owner)
}

// listMemberNodes includes the nodes that have been dead for so long that Nodes omits them.
func listMemberNodes(ctx context.Context, n *api.Client) (nodes []stmt.Key, err error) {
	members, err := n.Members(ctx)
	for _, m := range members {
		if slices.Contains(m.Roles, string(stmt.RoleNode)) {
			nodes = append(nodes, m.Key)
		}
	}
	return nodes, err
}
