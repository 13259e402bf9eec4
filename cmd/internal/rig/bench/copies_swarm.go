package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// swarm is some daemons with real VMs, and their owner, who talks to the first.
type swarm struct {
	*owner
	nodes  []*vmHost
	flags  []string // of every node
	ticket string
}

// withSwarm calls f with a swarm of one node, and then ends all of its processes. Instances that f
// ships before it adds nodes therefore run on the first.
func withSwarm(ctx context.Context, e *env, flags []string, f func(context.Context, *swarm) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Minute)
	defer cancel()
	first, err := startHost(ctx, e, "n0", flags...)
	if err != nil {
		return err
	}
	s := &swarm{nodes: []*vmHost{first}, flags: flags}
	defer func() {
		for _, n := range s.nodes {
			if n != nil {
				err = errors.Join(err, n.crash(), n.stopWithVMs())
			}
		}
	}()
	if s.owner, err = newOwner(ctx, e, first.formd); err != nil {
		return err
	}
	if s.ticket, err = s.lastLine(ctx, "net", "invite", "--role", "node,owner"); err != nil {
		return err
	}
	return f(ctx, s)
}

// startNode starts node i: the next one, or one that has ended.
func (s *swarm) startNode(ctx context.Context, e *env, i int) error {
	name := fmt.Sprint("n", i)
	n, err := startHost(ctx, e, name, append([]string{"--join", s.ticket, "--label", "node=" + name}, s.flags...)...)
	if err != nil {
		return err
	}
	if i == len(s.nodes) {
		s.nodes = append(s.nodes, nil)
	}
	s.nodes[i] = n
	return nil
}

// growToThree adds two nodes.
func (s *swarm) growToThree(ctx context.Context) error {
	if err := s.startNode(ctx, s.e, 1); err != nil {
		return err
	}
	return s.startNode(ctx, s.e, 2)
}

// ship starts one replica of a pack, and returns the instance's ID once it is ready.
func (s *swarm) ship(ctx context.Context, pack, name string, flags ...string) (string, error) {
	return s.lastLine(ctx, append([]string{"ship", pack, "--name", name, "--replicas", "1", "--wait", "--timeout", "5m"}, flags...)...)
}

// awaitCopies waits until this node runs the instance, with so many standbys in step.
func (h *vmHost) awaitCopies(ctx context.Context, id string, inStep int) error {
	var instance api.Instance
	err := pollUntil(ctx, fmt.Sprintf("%d standbys in step", inStep), func() (_ bool, err error) {
		if instance, err = h.client.Instance(ctx, id); err != nil || len(instance.Replicas) != 1 {
			return false, err
		}
		r := instance.Replicas[0]
		return r.Node.String() == h.Peer && r.Ready && countInStep(r) == inStep, nil
	})
	if err != nil {
		return fmt.Errorf("%w; the instance: %+v", err, instance)
	}
	return nil
}

// awaitPack waits until every node has the pack, so that no fetch disturbs a measurement.
func (s *swarm) awaitPack(ctx context.Context, pack string) error {
	return pollUntil(ctx, "the pack on every node", func() (bool, error) {
		nodes, err := s.nodes[0].client.Nodes(ctx)
		return len(slices.DeleteFunc(nodes, func(n api.Node) bool { return !slices.Contains(n.Holds, pack) })) == len(s.nodes), err
	})
}
