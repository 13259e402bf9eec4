package statesync

import (
	"context"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// The gossip validator forwards and stores the right messages.
func TestReceiveGossip(t *testing.T) {
	w, n := newWorld(t), newFakeNet()
	r, _ := start(t, w, n, "n1", t.TempDir())
	from := peer.ID(pub("n9").PeerID())
	ctx := context.Background()
	if _, err := r.Submit(ctx, w.admit("n9", stmt.RoleNode)); err != nil {
		t.Fatal(err)
	}
	msg := func(raws ...[]byte) []byte {
		b, err := encodeGossip(raws)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	admit := w.admit("n2", stmt.RoleNode)
	forged := append([]byte{}, w.admit("n3", stmt.RoleNode)...)
	forged[len(forged)-1] ^= 1
	early := w.node("n4", 1, 1, crdt.Node{})
	seed := keyOf("invite").Seed()
	over, err := stmt.NewInvite(keyOf("root"), w.net, seed, stmt.InviteBody{Roles: []stmt.Role{stmt.RoleNode}, Expires: time.Now().Add(-time.Minute).Unix()})
	if err != nil {
		t.Fatal(err)
	}
	expired, err := stmt.SignMember(keyOf("invite"), w.net, stmt.MemberBody{Key: pub("n5"), Role: stmt.RoleNode}, over, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name string
		msg  []byte
		want bool
	}{
		{"news", msg(admit), true},
		{"the same statement again", msg(admit), false},
		{"a forged statement beside a valid new one", msg(w.admit("n6", stmt.RoleNode), forged), false},
		{"a register before its author's admission", msg(early), false},
		{"an admission by an expired invite", msg(expired), false},
		{"no message", []byte{0x01}, false},
		{"nothing", msg(), false},
		{"too large", make([]byte, MaxGossip+1), false},
	} {
		if got := r.receiveGossip(ctx, from, tt.msg); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
	if r.receiveGossip(ctx, peer.ID(pub("n3").PeerID()), msg(w.admit("n7", stmt.RoleNode))) {
		t.Error("gossip from a non-member was accepted")
	}
	if _, err := r.Submit(ctx, w.member(stmt.MemberBody{Key: pub("n9"), Revoked: true})); err != nil {
		t.Fatal(err)
	}
	if r.receiveGossip(ctx, from, msg(w.admit("n8", stmt.RoleNode))) {
		t.Error("gossip from a revoked neighbour was accepted")
	}
	if !r.receiveGossip(ctx, r.self, msg(admit)) {
		t.Error("the node's own message was not forwarded")
	}
	if v := r.View(); v.IsMember(pub("n3"), stmt.RoleNode) || v.IsMember(pub("n5"), stmt.RoleNode) || !v.IsMember(pub("n2"), stmt.RoleNode) {
		t.Error("wrong members: want n2, and neither n3 nor n5")
	}
}

func TestRates(t *testing.T) {
	r := newRateLimiter[string](10, 5)
	now := testNow
	for i := range 5 {
		if !r.allow("a", 1, now) {
			t.Fatalf("the limiter allowed only %d requests of a burst of 5", i)
		}
	}
	if r.allow("a", 1, now) {
		t.Error("the limiter allowed more than the burst")
	}
	if !r.allow("b", 1, now) {
		t.Error("one neighbour used up another's tokens")
	}
	if now = now.Add(100 * time.Millisecond); !r.allow("a", 1, now) || r.allow("a", 1, now) {
		t.Error("at 10 tokens a second, 100 ms did not refill exactly one token")
	}
	for i := range 2 * maxRateCounters {
		r.allow(string(rune(i)), 1, now)
	}
	if len(r.tokens) > maxRateCounters {
		t.Errorf("%d counters", len(r.tokens))
	}
}

// Inventing keys neither resets an empty bucket nor grows the limiter beyond its limit.
func TestRateLimiterKeepsEmptyBuckets(t *testing.T) {
	r := newRateLimiter[int](1, 10)
	if !r.allow(-1, 10, testNow) || r.allow(-1, 1, testNow) {
		t.Fatal("the limiter did not allow exactly the burst of 10")
	}
	for i := range 3 * maxRateCounters {
		if !r.allow(i, 1, testNow) {
			t.Fatalf("the first request of new key %d was refused", i)
		}
	}
	if len(r.tokens) != maxRateCounters {
		t.Errorf("the limiter tracks %d keys, want maxRateCounters", len(r.tokens))
	}
	if r.allow(-1, 1, testNow) {
		t.Error("a flood of new keys reset an empty bucket")
	}
	if !r.allow(-1, 1, testNow.Add(time.Second)) {
		t.Error("the empty bucket did not refill after a second")
	}
}
