package admission

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
)

// testTicket returns a ticket to root's network that names the bootstrap nodes boot.
func testTicket(t *testing.T, root ed25519.PrivateKey, expires time.Time, boot ...stmt.Key) stmt.Ticket {
	t.Helper()
	ticket := stmt.Ticket{Name: "test", Root: stmt.KeyOf(root), InviteSeed: nodetest.NewSeed()}
	for _, k := range boot {
		ticket.Bootstrap = append(ticket.Bootstrap, fmt.Sprintf("/ip4/127.0.0.1/tcp/1/p2p/%s", k))
	}
	var err error
	ticket.Invite, err = stmt.NewInvite(root, ticket.Network(), ticket.InviteSeed, stmt.InviteBody{Roles: []stmt.Role{stmt.RoleNode, stmt.RoleOwner}, Expires: expires.Unix()})
	if err != nil {
		t.Fatal(err)
	}
	return ticket
}

// testNode returns the parts of a node that joined with a ticket and has an empty state.
func testNode(t *testing.T, ticket stmt.Ticket, now time.Time) (*identity.Identity, *statesync.Replica, *Admission) {
	t.Helper()
	c := config.Config{Data: t.TempDir(), Join: ticket.String()}
	id, err := identity.Load(c, now)
	if err != nil {
		t.Fatal(err)
	}
	clock := func() time.Time { return now }
	r, err := statesync.Open(statesync.ReplicaConfig{Dir: t.TempDir(), Key: id.Key, Network: id.Network(), Root: id.Root, Engine: crdt.NewModel(), Now: clock})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	if _, err := r.Submit(context.Background(), id.Member); err != nil {
		t.Fatal(err)
	}
	a, err := New(Config{Identity: id, State: r, Now: clock})
	if err != nil {
		t.Fatal(err)
	}
	return id, r, a
}

func peerOf(k stmt.Key) peer.ID { return peer.ID(k.PeerID()) }

func memberHello(t *testing.T, ticket stmt.Ticket, key stmt.Key, now time.Time) []byte {
	t.Helper()
	raw := nodetest.SignJoin(t, ticket, key, stmt.RoleNode, now)
	return nodetest.EncodeHello(t, stmt.Hello{Member: raw})
}

// A new node accepts an expired invite only from the peers that its ticket names.
func TestJoinThroughOldMember(t *testing.T) {
	root, old, stranger := nodetest.NewKey(t), nodetest.NewKey(t), nodetest.NewKey(t)
	t0 := time.Unix(1_750_000_000, 0)
	first := testTicket(t, root, t0.Add(time.Hour))
	now := t0.Add(30 * 24 * time.Hour)
	_, _, a := testNode(t, testTicket(t, root, now.Add(time.Hour), stmt.KeyOf(old)), now)
	ctx := context.Background()
	if _, err := a.Admit(ctx, peerOf(stmt.KeyOf(stranger)), memberHello(t, first, stmt.KeyOf(stranger), t0)); !errors.Is(err, stmt.ErrExpired) {
		t.Errorf("Admit of a stranger with an expired invite: %v, want ErrExpired", err)
	}
	if _, err := a.Admit(ctx, peerOf(stmt.KeyOf(stranger)), memberHello(t, first, stmt.KeyOf(old), t0)); err == nil {
		t.Error("a stranger was admitted with another node's admission")
	}
	if _, err := a.Admit(ctx, peerOf(stmt.KeyOf(old)), memberHello(t, first, stmt.KeyOf(old), t0)); err != nil {
		t.Errorf("the peer that the ticket names was refused: %v", err)
	}
}

// A new ticket renews a node's admission, and an expired one leaves it unchanged.
func TestNewTicketRenewsAdmission(t *testing.T) {
	root := nodetest.NewKey(t)
	t0 := time.Unix(1_750_000_000, 0)
	c := config.Config{Data: t.TempDir(), Join: testTicket(t, root, t0.Add(time.Hour)).String()}
	load := func(now time.Time) (*identity.Identity, int64) {
		t.Helper()
		id, err := identity.Load(c, now)
		if err != nil {
			t.Fatal(err)
		}
		m, err := stmt.CheckMember(id.Member, id.Network(), id.Root)
		if err != nil {
			t.Fatal(err)
		}
		return id, m.Expires
	}
	first, _ := load(t0)
	if !first.First {
		t.Error("First is false on the first start")
	}
	later := t0.Add(30 * 24 * time.Hour)
	if id, expires := load(later); expires != t0.Add(time.Hour).Unix() || id.First {
		t.Errorf("a restart with the old ticket: admitted until %d, First = %v; want the same expiry and false", expires, id.First)
	}
	c.Join = testTicket(t, root, later.Add(time.Hour)).String()
	if id, expires := load(later); expires != later.Add(time.Hour).Unix() || id.NodeKey() != first.NodeKey() {
		t.Errorf("a new ticket did not renew the admission of the same key: admitted until %d", expires)
	}
	c.Join = ""
	if _, expires := load(later.Add(24 * time.Hour)); expires != later.Add(time.Hour).Unix() {
		t.Errorf("the renewal was lost on restart: admitted until %d", expires)
	}
}

func TestSessionMakesAClientEvenOfANodeKey(t *testing.T) {
	root, other := nodetest.NewKey(t), nodetest.NewKey(t)
	now := time.Unix(1_750_000_000, 0)
	ticket := testTicket(t, root, now.Add(time.Hour))
	id, _, a := testNode(t, ticket, now)
	node := stmt.KeyOf(other)
	if client, err := a.Admit(context.Background(), peerOf(node), memberHello(t, ticket, node, now)); err != nil || client {
		t.Fatalf("a node: client %v, %v", client, err)
	}
	owner := nodetest.SignJoin(t, ticket, node, stmt.RoleOwner, now)
	session, err := stmt.SignSession(other, id.Network(), stmt.SessionBody{Client: node, Server: id.NodeKey(), Expires: now.Add(time.Hour).Unix()})
	if err != nil {
		t.Fatal(err)
	}
	hello := nodetest.EncodeHello(t, stmt.Hello{Member: owner, Session: session})
	if client, err := a.Admit(context.Background(), peerOf(node), hello); err != nil || !client {
		t.Fatalf("a session: client %v, %v", client, err)
	}
}

// fakeConns are connections that end when they are dropped.
type fakeConns struct {
	open    []p2p.PeerInfo
	dropped chan peer.ID
}

func (f *fakeConns) PeerInfo() []p2p.PeerInfo { return slices.Clone(f.open) }

func (f *fakeConns) Drop(p peer.ID, _ string) error {
	f.open = slices.DeleteFunc(f.open, func(i p2p.PeerInfo) bool { return i.ID == p })
	f.dropped <- p
	return nil
}

func TestRevocationDisconnectsNodesAndClients(t *testing.T) {
	root, bad, good, owner, laptop := nodetest.NewKey(t), nodetest.NewKey(t), nodetest.NewKey(t), nodetest.NewKey(t), nodetest.NewKey(t)
	now := time.Unix(1_750_000_000, 0)
	ticket := testTicket(t, root, now.Add(time.Hour))
	id, state, a := testNode(t, ticket, now)
	ctx, cancel := context.WithCancel(context.Background())
	admit := func(from ed25519.PrivateKey, h stmt.Hello) peer.ID {
		t.Helper()
		b := nodetest.EncodeHello(t, h)
		p := peerOf(stmt.KeyOf(from))
		if _, err := a.Admit(ctx, p, b); err != nil {
			t.Fatal(err)
		}
		return p
	}
	join := func(key ed25519.PrivateKey, role stmt.Role) []byte {
		t.Helper()
		return nodetest.SignJoin(t, ticket, stmt.KeyOf(key), role, now)
	}
	session, err := stmt.SignSession(owner, id.Network(), stmt.SessionBody{Client: stmt.KeyOf(laptop), Server: id.NodeKey(), Expires: now.Add(time.Hour).Unix()})
	if err != nil {
		t.Fatal(err)
	}
	// A device acts for its owner after it is added, and no longer after it is removed.
	phone, phoneID := nodetest.NewKey(t), peer.ID("")
	pen := nodetest.NewAuthor(t, owner, id.Network())
	say := func(raws [][]byte, err error) {
		t.Helper()
		if err == nil {
			_, err = state.Submit(ctx, raws...)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	phoneHello := func(client ed25519.PrivateKey) stmt.Hello {
		t.Helper()
		raw, err := stmt.SignSession(phone, id.Network(), stmt.SessionBody{
			Client: stmt.KeyOf(client), Server: id.NodeKey(), Expires: now.Add(time.Hour).Unix(), Owner: stmt.KeyOf(owner),
		})
		if err != nil {
			t.Fatal(err)
		}
		return stmt.Hello{Session: raw}
	}
	refused := func(when, reason string) {
		t.Helper()
		client := nodetest.NewKey(t)
		b := nodetest.EncodeHello(t, phoneHello(client))
		p := peerOf(stmt.KeyOf(client))
		if _, err := a.Admit(ctx, p, b); err == nil || !strings.Contains(err.Error(), reason) || !a.SessionOwner(p).IsZero() {
			t.Errorf("a device %s gets %v, want %q", when, err, reason)
		}
	}
	conns := &fakeConns{dropped: make(chan peer.ID, 10)}
	badID, goodID := admit(bad, stmt.Hello{Member: join(bad, stmt.RoleNode)}), admit(good, stmt.Hello{Member: join(good, stmt.RoleNode)})
	clientID := admit(laptop, stmt.Hello{Member: join(owner, stmt.RoleOwner), Session: session})
	refused("that nobody has listed", "the owner can add it")
	say(pen.SetDevice(crdt.Device{Key: stmt.KeyOf(phone)}))
	client := nodetest.NewKey(t)
	phoneID = admit(client, phoneHello(client))
	if got := a.SessionOwner(phoneID); got != stmt.KeyOf(owner) {
		t.Fatalf("the device's session belongs to %s, want the owner", got)
	}
	for _, p := range []peer.ID{badID, goodID, clientID, phoneID} {
		conns.open = append(conns.open, p2p.PeerInfo{ID: p})
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		a.DropRevokedPeers(ctx, state.Watch(ctx), conns, slog.New(slog.DiscardHandler))
	}()
	revoke := func(key ed25519.PrivateKey) {
		t.Helper()
		raw, err := stmt.SignMember(root, id.Network(), stmt.MemberBody{Key: stmt.KeyOf(key), Revoked: true}, nil, 0, 0)
		if err == nil {
			_, err = state.Submit(ctx, raw)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, tt := range []struct {
		revoke func()
		cut    peer.ID
	}{
		{func() { revoke(bad) }, badID},
		{func() { say(pen.RemoveDevice(stmt.KeyOf(phone))) }, phoneID},
		{func() { refused("that was removed", "has revoked the key"); revoke(owner) }, clientID},
	} {
		tt.revoke()
		select {
		case p := <-conns.dropped:
			if p != tt.cut {
				t.Fatalf("%s is cut, want %s", p, tt.cut)
			}
		case <-time.After(10 * time.Second):
			t.Fatal("a revoked peer was not disconnected within 10 s")
		}
	}
	cancel()
	<-done
	if len(conns.open) != 1 || conns.open[0].ID != goodID {
		t.Errorf("left: %v", conns.open)
	}
}

func TestExplainRefusal(t *testing.T) {
	const chain = "membership: admit: member statement c9ee8d84: "
	for reason, want := range map[string]string{
		chain + "stmt: expired: the invite of 12D3Koo was revoked":        "the ticket was revoked",
		chain + "crdt: author is over its quota: 9 members by one invite": "9 members have joined with the ticket, which is the limit",
		chain + "stmt: bad signature":                                     "bad signature",
		"12D3Koo " + notMemberPhrase:                                      "12D3Koo " + notMemberPhrase,
	} {
		if got := phrase.Refusal(reason); got != want {
			t.Errorf("%q: %q, want %q", reason, got, want)
		}
	}
}

// A second connection cannot replace the session that the open streams of a peer depend on.
func TestAPeerKeepsTheSignerOfItsSession(t *testing.T) {
	now := time.Unix(1_750_000_000, 0)
	ticket := testTicket(t, nodetest.NewKey(t), now.Add(time.Hour))
	id, _, a := testNode(t, ticket, now)
	first, second, client := nodetest.NewKey(t), nodetest.NewKey(t), stmt.KeyOf(nodetest.NewKey(t))
	admit := func(key []byte) error {
		session, err := stmt.SignSession(key, id.Network(), stmt.SessionBody{Client: client, Server: id.NodeKey(), Expires: now.Add(time.Hour).Unix()})
		if err != nil {
			t.Fatal(err)
		}
		hello := stmt.Hello{Member: nodetest.SignJoin(t, ticket, stmt.KeyOf(key), stmt.RoleOwner, now), Session: session}
		_, err = a.Admit(context.Background(), peerOf(client), nodetest.EncodeHello(t, hello))
		return err
	}
	if err := errors.Join(admit(first), admit(first)); err != nil {
		t.Fatal(err)
	}
	if err := admit(second); !errors.Is(err, stmt.ErrAuthority) || a.CallerOf(peerOf(client)).Signer() != stmt.KeyOf(first) {
		t.Errorf("a session of another key: %v; the caller is %+v", err, a.CallerOf(peerOf(client)))
	}
	a.Gone(peerOf(client))
	if err := admit(second); err != nil {
		t.Errorf("after the peer has gone: %v", err)
	}
}

func TestAFurtherHelloExtendsASession(t *testing.T) {
	began := time.Unix(1_750_000_000, 0)
	ticket := testTicket(t, nodetest.NewKey(t), began.Add(24*time.Hour))
	id, _, a := testNode(t, ticket, began)
	owner, client, now := nodetest.NewKey(t), stmt.KeyOf(nodetest.NewKey(t)), began
	a.cfg.Now = func() time.Time { return now }
	for range 3 {
		session, err := stmt.SignSession(owner, id.Network(), stmt.SessionBody{Client: client, Server: id.NodeKey(), Expires: now.Add(time.Hour).Unix()})
		if err != nil {
			t.Fatal(err)
		}
		hello := stmt.Hello{Member: nodetest.SignJoin(t, ticket, stmt.KeyOf(owner), stmt.RoleOwner, began), Session: session}
		if _, err := a.Admit(context.Background(), peerOf(client), nodetest.EncodeHello(t, hello)); err != nil {
			t.Fatal(err)
		}
		now = now.Add(50 * time.Minute)
		if a.SessionOwner(peerOf(client)) != stmt.KeyOf(owner) {
			t.Fatalf("the client has lost its owner after %s", now.Sub(began))
		}
	}
	now = now.Add(time.Hour)
	if !a.SessionOwner(peerOf(client)).IsZero() {
		t.Error("a session outlasts its end")
	}
}
