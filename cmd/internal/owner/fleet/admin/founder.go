package admin

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Founder signs with a root key that is derived from the caller's own. Nodes get only statements.
type Founder struct {
	c       *client.Client
	root    ed25519.PrivateKey
	owner   stmt.Key
	network api.Network
}

// AsFounder returns nil unless the caller has founded the network.
func AsFounder(ctx context.Context, c *client.Client) (*Founder, error) {
	self, err := c.API().Node(ctx)
	if err != nil || self.Network.Open || self.HasRoot || c.Config().Keyless {
		return nil, err
	}
	// A node's socket needs no key, so ask for a password only if the kit looks like the founder's.
	t := c.Ticket()
	if c.IsLocal() && c.Config().KeyNeedsPrompt != nil && (t == nil || len(t.Invite) > 0) && c.Config().KeyNeedsPrompt() {
		return nil, nil
	}
	key, err := c.Key()
	if err != nil { // the node may still grant the request, or says what it lacks
		c.Logger().Debug("cannot tell whether this key has founded the network", "err", err)
		return nil, nil
	}
	root, err := rootkey.OfFounder(key, self.Network.Root)
	if root == nil {
		return nil, err
	}
	if _, _, err := c.NetworkSettings(ctx); err != nil {
		return nil, err
	}
	return &Founder{c: c, root: root, owner: stmt.KeyOf(key), network: self.Network}, nil
}

// change applies a request to the verified statements about a key, and submits what the rules have signed.
// others are further keys that the request may change.
func (f *Founder) change(ctx context.Context, key stmt.Key, apply func(rootkey.Rules) error, others ...stmt.Key) (err error) {
	copies := map[stmt.Key][]stmt.NodeCopies{}
	state, err := statesync.Open(statesync.ReplicaConfig{
		Disk: statesync.NewDisk(), Key: f.root, RootKey: f.root, Network: f.network.NetworkID(), Root: f.network.Root, Engine: crdt.NewModel(),
		Now: func() time.Time { return time.Time{} }, // members stay when their invites expire

		CopiesRemovedWith: func(k stmt.Key) []stmt.NodeCopies { return copies[k] },
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, state.Close()) }()
	keys, usage, known := append(slices.Clone(others), key), map[stmt.Key]uint64{}, map[string]bool{}
	for _, k := range keys {
		has, err := f.c.API().MemberStatements(ctx, k)
		if err != nil {
			return err
		}
		usage[k], copies[k] = has.State, has.Copies
		for _, raw := range has.Statements {
			known[string(raw)] = true
			_, _ = state.Submit(ctx, raw) // a statement that is invalid or stale has no effect
		}
	}
	rules := rootkey.Rules{State: state, HasKey: true, Network: f.network.Name, Founder: f.owner, Usage: func(k stmt.Key) uint64 { return usage[k] }}
	if err := apply(rules); err != nil {
		return err
	}
	var signed [][]byte
	for _, k := range keys {
		for _, raw := range state.MemberStatements(k) {
			if !known[string(raw)] {
				known[string(raw)], signed = true, append(signed, bytes.Clone(raw))
			}
		}
	}
	return submitAbout(ctx, f.c, key, signed)
}

// IsRemoved reports whether the network has removed a node. It verifies the revocation.
func IsRemoved(ctx context.Context, c *client.Client, node stmt.Key) (bool, error) {
	self, err := c.API().Node(ctx)
	if err != nil {
		return false, err
	}
	network, err := c.Network(ctx)
	if err != nil || self.Network.NetworkID() != network {
		return false, err
	}
	has, err := c.API().MemberStatements(ctx, node)
	if err != nil && client.Code(err) != codes.NoEndpoint { // the connected node may be below the floor, and lack the route
		return false, err
	}
	v := client.ViewOf(network, self.Network.Root, has.Statements)
	return v.Revoked(node) && !v.IsMember(node, stmt.RoleNode), nil
}

// statementsPerRequest keeps a request of member statements below api.MaxBody.
const statementsPerRequest = 256

// submitAbout submits statements about a member. If that is the connected node, another node gets them: a
// node that learns of its own removal may be cut off before it has told anybody.
func submitAbout(ctx context.Context, c *client.Client, key stmt.Key, raws [][]byte) error {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	to := c.API()
	if slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Self && n.Key == key }) {
		for _, n := range nodes {
			if n.Self || n.Live != "alive" {
				continue
			}
			if other, err := c.APIOf(ctx, n.Key); err == nil {
				to = other
				break
			}
		}
	}
	for some := range slices.Chunk(raws, statementsPerRequest) {
		if _, err := to.Submit(ctx, some); err != nil {
			return err
		}
	}
	return nil
}

// AdmitMember admits an owner, or changes its quota. Like the other verbs in this file, it needs the
// founder's key, or the socket of a node with the root key.
func AdmitMember(ctx context.Context, c *client.Client, key stmt.Key, r api.AdmitRequest) (_ api.Member, err error) {
	defer func() {
		if err == nil && r.Budget == nil {
			RememberQuota(ctx, c, key, r.Quota)
		}
	}()
	f, err := AsFounder(ctx, c)
	if err != nil {
		return api.Member{}, err
	} else if f == nil {
		return c.API().AdmitMember(ctx, key, r)
	}
	if err := f.change(ctx, key, func(rules rootkey.Rules) error { return rules.AdmitOwner(ctx, key, r) }); err != nil {
		return api.Member{}, err
	}
	return FindMember(ctx, c, key.String())
}

// removeMember removes a key from the network in all its roles.
func removeMember(ctx context.Context, c *client.Client, key stmt.Key) (api.Member, error) {
	f, err := AsFounder(ctx, c)
	if err != nil {
		return api.Member{}, err
	} else if f == nil {
		return c.API().RemoveMember(ctx, key)
	}
	if err := f.change(ctx, key, func(rules rootkey.Rules) error { return rules.RemoveMember(ctx, key) }); err != nil {
		return api.Member{}, err
	}
	return FindMember(ctx, c, key.String())
}

// RevokeInvite stops further joins with an invite. With members, it also removes all who used the invite.
func RevokeInvite(ctx context.Context, c *client.Client, invite stmt.Key, members bool) (api.InviteInfo, error) {
	f, err := AsFounder(ctx, c)
	if err != nil {
		return api.InviteInfo{}, err
	} else if f == nil {
		return c.API().RevokeInvite(ctx, invite, members)
	}
	info, err := findInvite(ctx, c, invite.String())
	if err != nil {
		return info, err
	}
	if !members || info.Public { // the revocation alone removes public members
		info.Members = nil
	}
	if err := f.change(ctx, invite, func(rules rootkey.Rules) error { return rules.RevokeInvite(ctx, invite, members) }, info.Members...); err != nil {
		return info, err
	}
	return findInvite(ctx, c, invite.String())
}

// PublishBase signs a name for a base. Every ticket of the network trusts the root key's names.
func (f *Founder) PublishBase(ctx context.Context, name, cid string) error {
	raw, err := stmt.SignBase(f.root, f.network.NetworkID(), stmt.BaseBody{Name: name, CID: cid}, 1, uint64(time.Now().Unix()))
	if err != nil {
		return fmt.Errorf("base %s: %w", name, err)
	}
	_, err = f.c.API().Submit(ctx, [][]byte{raw})
	return err
}
