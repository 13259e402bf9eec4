package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// VouchesBy returns the vouches of a key whose signatures are valid. An older node knows none.
func (c *Client) VouchesBy(ctx context.Context, key stmt.Key) (crdt.Vouches, error) {
	network, err := c.Network(ctx)
	if err != nil {
		return crdt.Vouches{}, err
	}
	raws, err := c.API().VouchStatements(ctx, key)
	if err != nil && Code(err) != codes.NoEndpoint {
		return crdt.Vouches{}, err
	}
	vouches := ViewOf(network, stmt.Key{}, raws).VouchesBy(key)
	vouches.By = key
	return vouches, nil
}

// VouchRequest says what a node is. Zero values and nil mean what the node says of itself now.
type VouchRequest struct {
	Node           string // see MatchNode
	CPUs           int
	Memory         uint64
	Region, Domain *string
	Undo           bool
}

// Vouch signs that instances which name the caller's key may run on a node, or with Undo no longer.
func (c *Client) Vouch(ctx context.Context, r VouchRequest) (api.Vouch, error) {
	key, err := c.Key()
	if err != nil {
		return api.Vouch{}, err
	}
	me := stmt.KeyOf(key)
	if cmp.Or(c.cfg.ActsFor, me) != me {
		return api.Vouch{}, usererr.Errorf(api.ExitNotAllowed, "a limited key cannot vouch").Hint(useOwnersKey)
	}
	had, err := c.VouchesBy(ctx, me)
	if err != nil {
		return api.Vouch{}, err
	}
	n, err := c.FindNode(ctx, r.Node)
	if gone, notKey := stmt.ParseKey(r.Node); err != nil && r.Undo && notKey == nil {
		n.Key, err = gone, nil
	} else if r.Undo && ExitCode(err) == api.ExitNotFound {
		n, err = matchVouchedNode(had, r.Node)
	}
	if err != nil {
		return api.Vouch{}, err
	}
	old, exists := had.For(n.Key)
	v := crdt.Vouch{
		Node: n.Key, CPUs: cmp.Or(r.CPUs, n.CPUs), Memory: cmp.Or(r.Memory, n.Memory), Seq: old.Seq + 1,
		Region: *cmp.Or(r.Region, &n.Region), Domain: *cmp.Or(r.Domain, new(n.Labels[place.DomainLabel])),
	}
	switch {
	case r.Undo && (!exists || old.Withdrawn):
		return api.Vouch{}, usererr.Errorf(api.ExitNotFound, "you do not vouch for %s", c.NodeName(ctx, n.Key)).Hint("to list your vouches: form node vouch")
	case r.Undo:
		v = crdt.Vouch{Node: n.Key, Withdrawn: true, Seq: v.Seq}
		if v.Had, err = c.findStranded(ctx, me, n.Key); err != nil {
			return api.Vouch{}, err
		}
	case !exists && len(had.List) >= crdt.MaxVouches:
		return api.Vouch{}, usererr.Errorf(api.ExitFailed, "this key has vouched for %d nodes, which is the limit", crdt.MaxVouches).Hint("vouch with a second key, and name both with --on")
	}
	network, err := c.Network(ctx)
	if err != nil {
		return api.Vouch{}, err
	}
	raw, err := crdt.SignVouch(key, network, v)
	if errors.Is(err, crdt.ErrInvalid) {
		return api.Vouch{}, usererr.Errorf(api.ExitUsage, "%w", err)
	} else if err == nil {
		_, err = c.API().Submit(ctx, [][]byte{raw})
	}
	return api.VouchOf(me, v), err
}

// matchVouchedNode finds a node that has left the swarm by the end of its peer ID.
func matchVouchedNode(vouches crdt.Vouches, word string) (api.Node, error) {
	var nodes []api.Node
	for _, v := range vouches.List {
		if !v.Withdrawn {
			nodes = append(nodes, api.Node{Key: v.Node, Live: "dead"})
		}
	}
	n, err := MatchNode(nodes, word)
	if ExitCode(err) == api.ExitNotFound {
		return n, usererr.Errorf(api.ExitNotFound, "no node %q in the swarm or among your vouches", word).Hint("to list your vouches: form node vouch")
	}
	return n, err
}

// findStranded returns the instances whose data a node has only because of a key's vouch. It names all
// that lose the node in a warning.
func (c *Client) findStranded(ctx context.Context, by, node stmt.Key) (had []crdt.DocID, err error) {
	all, err := c.API().Instances(ctx, nil)
	var names []string
	for _, i := range all {
		if !slices.Contains(i.Spec.Operators, by) || slices.Contains(i.Spec.Operators, node) || !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Node == node }) {
			continue
		}
		names = append(names, i.Name)
		if id, err := crdt.ParseDocID(i.ID); err == nil && (i.HasCopies() || hasVolumes(crdt.Spec{Labels: i.Spec.Labels})) {
			had = append(had, id)
		}
	}
	if len(had) > crdt.MaxVouchInstances {
		return nil, usererr.Errorf(api.ExitFailed, "%d instances have data on that node because of your vouch; the limit for a withdrawal is %d", len(had), crdt.MaxVouchInstances).
			Hint("first let its operator move some away: form node drain")
	}
	if len(names) > 0 {
		progress.Warn(ctx, KindHosts, "%s stops its replicas of %s; other hosts take over those that need no data, or have a copy of it", c.NodeName(ctx, node), strings.Join(names, ", "))
	}
	return had, err
}
