package operator

import (
	"context"
	"crypto/ed25519"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/requests/submit"
	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

// A forgotten node is gone from the state, and no ticket brings its key back.
func TestForgetNode(t *testing.T) {
	root := &identity.Identity{Key: nodetest.NewKey(t), RootKey: nodetest.NewKey(t)}
	root.Name, root.Root = rootkey.NetworkName, stmt.KeyOf(root.RootKey)
	joined := nodeIn(t, root.Name, root.Root)
	open := nodeIn(t, "fog", stmt.Key{})
	operate := func(id *identity.Identity) *Service {
		r := nodetest.OpenState(t, id)
		return New(Config{Identity: id, State: r, Addrs: func() []string { return nil }, Now: time.Now})
	}
	ctx, o, other, strange := context.Background(), operate(root), nodetest.NewKey(t), stmt.KeyOf(nodetest.NewKey(t))
	key := stmt.KeyOf(other)
	inv, err := o.Invite(ctx, api.InviteRequest{Roles: []string{"node", "owner"}})
	if err != nil {
		t.Fatal(err)
	}
	ticket := nodetest.ParseTicket(t, inv.Ticket)
	join := nodetest.SignJoin(t, ticket, key, stmt.RoleNode, time.Now())
	register, err := crdt.NewRegisters(other, root.Network(), 0).Node(crdt.NewState(root.Network(), root.Root, crdt.NewModel()), crdt.Node{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := o.cfg.State.Submit(ctx, join, register[0].Statement().Raw); err != nil || len(o.cfg.State.View().Nodes()) != 1 {
		t.Fatal("the node was not registered:", err)
	}
	asJoined, asOpen := operate(joined), operate(open)
	if _, err := asJoined.cfg.State.Submit(ctx, join); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name string
		o    *Service
		node stmt.Key
		exit int
	}{
		{"itself", o, root.NodeKey(), api.ExitUsage},
		{"a stranger", o, strange, api.ExitNotFound},
		{"without the root key", asJoined, key, api.ExitNotAllowed},
		{"in an open network", asOpen, key, api.ExitUsage},
		{"a member", o, key, api.ExitOK},
		{"once more", o, key, api.ExitOK},
	} {
		if err := tt.o.Forget(ctx, tt.node, false); api.ExitCode(err) != tt.exit {
			t.Errorf("%s: %v, want exit %d", tt.name, err, tt.exit)
		}
	}
	if _, _, err := o.cfg.State.Admit(ctx, join, stmt.Key{}); err == nil || len(o.cfg.State.View().Nodes()) != 0 || o.cfg.State.View().IsMember(key, stmt.RoleNode) {
		t.Errorf("the forgotten node is a member again; Admit returned %v", err)
	}
}

// An operator from the ticket or --operator may remove the node from anywhere. Others may not.
func TestOperatorForgetsItsNode(t *testing.T) {
	root := &identity.Identity{Key: nodetest.NewKey(t), RootKey: nodetest.NewKey(t)}
	root.Name, root.Root = rootkey.NetworkName, stmt.KeyOf(root.RootKey)
	state := func(id *identity.Identity) *statesync.Replica {
		return nodetest.OpenState(t, id)
	}
	ctx, mine, others := context.Background(), nodetest.NewKey(t), nodetest.NewKey(t)
	at := New(Config{Identity: root, State: state(root), Addrs: func() []string { return nil }, Now: time.Now})
	for name, ask := range map[string]api.InviteRequest{
		"no nodes": {Roles: []string{"owner"}, Operators: []stmt.Key{stmt.KeyOf(mine)}},
		"too many": {Operators: make([]stmt.Key, stmt.MaxOperators+1)},
	} {
		if _, err := at.Invite(ctx, ask); api.ExitCode(err) != api.ExitUsage {
			t.Errorf("%s: %v", name, err)
		}
	}
	inv, err := at.Invite(ctx, api.InviteRequest{Operators: []stmt.Key{stmt.KeyOf(mine)}})
	if err != nil {
		t.Fatal(err)
	}
	ticket := nodetest.ParseTicket(t, inv.Ticket)
	node, err := identity.Load(config.Config{Data: t.TempDir(), Join: ticket.String()}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	named, err := node.SignOperators([]string{node.Operators[0].String()})
	if err != nil {
		t.Fatal(err)
	}
	register, err := crdt.NewRegisters(node.Key, root.Network(), 0).Node(crdt.NewState(root.Network(), root.Root, crdt.NewModel()), crdt.Node{Operators: named})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := at.cfg.State.Submit(ctx, node.Admission, register[0].Statement().Raw); err != nil {
		t.Fatal(err)
	}
	n, there := at.cfg.State.View().Node(node.NodeKey())
	if !there {
		t.Fatal("the node was not registered")
	}
	sub := submit.New(submit.Config{State: at.cfg.State, Identity: root, Now: time.Now})
	for _, tt := range []struct {
		name string
		by   ed25519.PrivateKey
		via  []byte
		gone bool
	}{
		{"another key", others, n.Operators, false},
		{"another's word", others, mustSignOperator(t, root, others), false},
		{"its operator", mine, n.Operators, true},
	} {
		raw, err := stmt.SignMember(tt.by, root.Network(), stmt.MemberBody{Key: node.NodeKey(), Role: stmt.RoleNode, Revoked: true}, tt.via, 0, 0)
		if err != nil {
			t.Fatal(err)
		}
		_, err = sub.Submit(ctx, raw)
		if _, there := at.cfg.State.View().Node(node.NodeKey()); there == tt.gone || (err == nil) != tt.gone {
			t.Errorf("%s: %v, node still listed = %v", tt.name, err, there)
		}
	}
	if _, _, err := at.cfg.State.Admit(ctx, node.Admission, stmt.Key{}); err == nil {
		t.Error("the forgotten node was readmitted with its old admission")
	}
}

// mustSignOperator returns the statement in which a node names key as its operator.
func mustSignOperator(t *testing.T, id *identity.Identity, key ed25519.PrivateKey) []byte {
	t.Helper()
	raw, err := id.SignOperators([]string{stmt.KeyOf(key).String()})
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// nodeIn returns a node that has neither the root key nor an invite.
func nodeIn(t *testing.T, name string, root stmt.Key) *identity.Identity {
	id := &identity.Identity{Key: nodetest.NewKey(t)}
	id.Name, id.Root = name, root
	return id
}
