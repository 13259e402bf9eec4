package backups

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"slices"
	"sync"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// ListOn lists the backups in a folder of some nodes. only is as for ListIn.
func ListOn(ctx context.Context, c *client.Client, nodes []stmt.Key, folder string, only ...string) (*List, error) {
	key, err := c.Key()
	if err = cmp.Or(err, c.RequireOwnersKey("command for scheduled backups")); err != nil {
		return nil, err
	}
	step := progress.Start(ctx, client.KindBackup, "listing the backups in "+folder)
	defer step.Done()
	l := &List{key: key, release: func() {}}
	for _, node := range nodes {
		one, err := listFolder(ctx, c, key, nodeFolder{c, node, folder}, only)
		if err != nil {
			return nil, err
		}
		l.merge(one, c.NodeName(ctx, node))
	}
	return l, nil
}

func listFolder(ctx context.Context, c *client.Client, key ed25519.PrivateKey, f nodeFolder, only []string) (*List, error) {
	if _, err := c.APIAboveFloor(ctx, f.node); err != nil {
		return nil, err
	}
	l := &List{Place: f.folder + " on " + c.NodeName(ctx, f.node), key: key}
	return l, l.add(ctx, f, only)
}

// merge adds the list of one node. Several nodes may share one folder.
func (l *List) merge(one *List, node string) {
	known := len(l.Backups)
	for _, b := range one.Backups {
		if !slices.ContainsFunc(l.Backups[:known], func(o Listed) bool { return o.ID == b.ID && o.Instance == b.Instance && o.Slot == b.Slot }) {
			l.Backups = append(l.Backups, b)
		}
	}
	if l.series = append(l.series, one.series...); l.Place == "" {
		l.Place = one.Place
	} else if len(l.Backups) > known {
		l.Place += " and " + node
	}
	slices.SortStableFunc(l.Backups, func(a, b Listed) int {
		return cmp.Or(cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Slot, b.Slot), a.rank.Compare(b.rank))
	})
}

// addFormerNodes adds the backups that other nodes than those asked have made, while they ran a replica.
// Those may be the newest.
func addFormerNodes(ctx context.Context, c *client.Client, l *List, i api.Instance, folder string, asked []stmt.Key) error {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	nodes = slices.DeleteFunc(nodes, func(n api.Node) bool {
		return slices.Contains(asked, n.Key) || n.Labels[nodelabel.Backups] != nodelabel.BackupsMade
	})
	// A former holder usually stays a standby.
	slices.SortStableFunc(nodes, func(a, b api.Node) int { return cmp.Compare(countCopiesOn(i, b.Key), countCopiesOn(i, a.Key)) })
	nodes = nodes[:min(len(nodes), client.MaxSurveyNodes)]
	ask, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
	defer cancel()
	lists, errs := make([]*List, len(nodes)), make([]error, len(nodes))
	var all sync.WaitGroup
	for at, n := range nodes {
		errs[at] = errSilent
		if n.Live != "dead" {
			all.Go(func() {
				lists[at], errs[at] = listFolder(ask, c, l.key, nodeFolder{c, n.Key, folder}, namesOfBackups(i))
			})
		}
	}
	all.Wait()
	for at, n := range nodes {
		switch name, err := c.NodeName(ctx, n.Key), errs[at]; {
		case err == nil:
			// Any node can make up an index that nobody can read, and it would count as the newest backup.
			lists[at].Backups = slices.DeleteFunc(lists[at].Backups, func(b Listed) bool { return b.Node.IsZero() })
			l.merge(lists[at], name)
		case client.ExitCode(err) != api.ExitNotAllowed && (countCopiesOn(i, n.Key) > 0 || len(nodes) <= appspec.MaxCopies):
			progress.Warn(ctx, client.KindSilent, "node %s may have more backups, and newer ones: %v", name, err)
			if countCopiesOn(i, n.Key) > 0 {
				l.silent = append(l.silent, name)
			}
		}
	}
	return ctx.Err()
}

var errSilent = errors.New("it does not answer")

func countCopiesOn(i api.Instance, node stmt.Key) (n int) {
	for _, p := range i.Protection {
		if slices.ContainsFunc(p.Copies, func(c api.Copy) bool { return c.Node == node }) {
			n++
		}
	}
	return n
}

func namesOfBackups(i api.Instance) []string { return []string{i.ID, cmp.Or(i.RunsIn, i.Name)} }

// ListOf lists the backups of an instance and of others that had its name, in the place of its schedule. It
// reads a folder on node, or if that is zero on all nodes.
func ListOf(ctx context.Context, c *client.Client, i api.Instance, node stmt.Key) (l *List, err error) {
	defer func() {
		if l != nil {
			l.own, l.isNamed = i.ID, true
		}
	}()
	only := namesOfBackups(i)
	s, err := LoadSchedule(ctx, c, i)
	switch {
	case err != nil:
		return nil, err
	case s.Instance == "":
		return nil, noScheduleError(i).Hint("to use earlier backups, name their place instead of the instance")
	case s.Place.IsS3():
		key, err := c.Key()
		if err != nil {
			return nil, err
		}
		return ListIn(ctx, s.Place, key, only...)
	case !node.IsZero():
		return ListOn(ctx, c, []stmt.Key{node}, s.Place.To, only...)
	}
	replicas, err := backedUpReplicas(ctx, c, i, -1)
	if e, ok := errors.AsType[*usererr.Error](err); ok && len(i.Replicas) > 0 { // without any, all nodes are asked below
		return nil, e.Hint("if another node has the folder %s, name that node with --node", s.Place.To)
	}
	nodes, noNode := NodesOfReplicas(replicas), err
	l, refusal := ListOn(ctx, c, nodes, s.Place.To, only...)
	if client.ExitCode(refusal) == api.ExitNotAllowed { // the replica may have moved to a node without such a folder
		if l, err = ListOn(ctx, c, nil, s.Place.To, only...); err != nil {
			return nil, err
		}
		nodes = nil
	} else if refusal != nil {
		return nil, refusal
	}
	if err := addFormerNodes(ctx, c, l, i, s.Place.To, nodes); err != nil || len(l.Backups) > 0 {
		return l, err
	}
	return l, cmp.Or(refusal, noNode)
}
