package proc

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/scenario"
)

// reinstallNode erases a host. After the step's time, a node with a new key joins at the same address.
func reinstallNode(r *run, n *node, s scenario.Step, _ *rand.Rand) error {
	if n.diskFault != "" || n.isErased {
		return nil
	}
	r.seen["reinstall"]++
	n.isErased = true
	r.doAfter(s.For, func(ctx context.Context) error { return r.installAgain(ctx, n) })
	return n.unmountDisk()
}

// installAgain does nothing unless the host is erased. The ticket comes from another node, since the first may be this one.
func (r *run) installAgain(ctx context.Context, n *node) error {
	if !n.isErased {
		return nil
	}
	other, found := lists.Find(r.nodes, (*node).isWell)
	if !found {
		return errors.New("no node is left that could invite a new one")
	}
	inv, err := post[invite](ctx, other.client, "/v1/invites", inviteOfBothRoles)
	if err != nil {
		return err
	}
	if at := slices.Index(n.args, "--join"); at >= 0 {
		n.args = n.args[:at]
	}
	n.args, n.isErased = append(n.args, "--join", inv.Ticket), false
	if err := r.h.createDisk(ctx, n.i, r.diskConfig()); err != nil {
		return err
	}
	if err := r.startNode(n); err != nil {
		return err
	}
	if err := r.awaitAllReady(ctx, startLimit); err != nil {
		return err
	}
	s, err := get[self](ctx, n.client, "/v1/node")
	n.key = s.Node.Key
	return err
}
