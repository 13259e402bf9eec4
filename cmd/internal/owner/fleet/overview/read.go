package overview

import (
	"context"
	"reflect"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
)

// Read returns the swarm as the connected node sees it now.
func Read(ctx context.Context, c *client.Client) (Swarm, error) {
	owner, err := c.OwnerFilter()
	if err != nil {
		return Swarm{}, err
	}
	var (
		self  api.Self
		nodes []api.Node
		list  []api.Instance
		mesh  api.Mesh
		peers []api.Peer
	)
	g, asking := errgroup.WithContext(ctx)
	g.Go(func() (err error) {
		list, err = status.ListInstances(asking, c, owner)
		return err
	})
	g.Go(func() (err error) {
		if self, err = c.API().Node(asking); err != nil {
			return err
		}
		if nodes, err = c.API().BriefNodes(asking); err != nil {
			return err
		}
		if mesh, err = c.API().Mesh(asking); err != nil {
			return err
		}
		peers, err = c.API().Peers(asking)
		return err
	})
	if err := g.Wait(); err != nil {
		return Swarm{}, err
	}
	if at := slices.IndexFunc(nodes, func(n api.Node) bool { return n.Self }); at >= 0 {
		nodes[at].Labels = self.Node.Labels // version bac285a6 leaves a brief list without the labels that tell a node's version
	}
	names := attention.NameNodes(nodes)
	s := Swarm{
		Network: self.Network.Name, Self: self.Node.Key, Caller: Caller{Socket: c.IsOperator(self), Keyless: owner == nil},
		Nodes: compactNodes(nodes, names), Apps: make([]App, 0, len(list)), Paths: findPaths(self.Node.Key, nodes, mesh, peers),
	}
	if owner != nil {
		s.Caller.Owner = *owner
	}
	for _, i := range list {
		s.Apps = append(s.Apps, compactApp(i, s.Caller.Owner))
	}
	s.Attention = findConcerns(c, owner == nil, self, nodes, list)
	return s, nil
}

// Follow calls changed with the swarm: at once, and after each change of its apps or nodes. Changes during a call
// are coalesced, and a new latency alone is no change. Follow ends with the context, or with the first error.
// changed must not modify the Swarm.
func Follow(ctx context.Context, c *client.Client, changed func(Swarm) error) error {
	var last Swarm
	return c.WatchSwarm(ctx, func(*client.Waiting) (bool, error) {
		s, err := Read(ctx, c)
		if err != nil || isSame(last, s) {
			return false, err
		}
		last = s
		return false, changed(s)
	})
}

// isSame compares two pictures without their latencies, which differ with each measurement.
func isSame(a, b Swarm) bool {
	samePaths := slices.EqualFunc(a.Paths, b.Paths, func(x, y Path) bool {
		x.Latency = y.Latency
		return x == y
	})
	a.Paths, b.Paths = nil, nil
	return samePaths && reflect.DeepEqual(a, b)
}
