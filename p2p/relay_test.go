package p2p

import (
	"context"
	"crypto/ed25519"
	"fmt"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/event"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/p2p/host/eventbus"
	ma "github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"
	"pgregory.net/rapid"
)

// relayedEnds starts a relay, and nodes that reach each other only through it. The last node has a
// reservation.
func relayedEnds(t *testing.T, ends int, edit func(*Config)) (relay *Node, nodes []*Node) {
	t.Helper()
	return relayedUntil(t, ends, edit, new(atomic.Bool))
}

// relayedUntil is relayedEnds with nodes that reach each other directly once met is true.
func relayedUntil(t *testing.T, ends int, edit func(*Config), met *atomic.Bool) (relay *Node, nodes []*Node) {
	t.Helper()
	relay, _ = start(t, edit)
	apart := map[peer.ID]bool{} // filled before any node runs
	var keys []ed25519.PrivateKey
	for range ends {
		key := newKey(t)
		id, err := peer.IDFromPublicKey(pubOf(t, key))
		check(t, err)
		apart[id] = true
		keys = append(keys, key)
	}
	for _, key := range keys {
		n, _ := start(t, func(c *Config) {
			c.Key, c.Bootstrap = key, []string{relay.Addrs()[0]}
			c.allowed = func(p peer.ID, a ma.Multiaddr, _ bool) bool { return !apart[p] || isRelayAddr(a) || met.Load() }
		})
		eventually(t, "the node connects to the relay", func() bool { return len(n.Peers()) >= 1 && supportsRelay(n.inner, relay.ID()) })
		nodes = append(nodes, n)
	}
	tell, err := nodes[ends-1].inner.EventBus().Emitter(new(event.EvtLocalReachabilityChanged), eventbus.Stateful)
	check(t, err)
	t.Cleanup(func() { _ = tell.Close() })
	check(t, tell.Emit(event.EvtLocalReachabilityChanged{Reachability: network.ReachabilityPrivate}))
	return relay, nodes
}

// openRelayed opens a stream to a peer that cannot be dialled directly.
func openRelayed(t *testing.T, from *Node, to peer.ID, protocol string) net.Conn {
	t.Helper()
	var c net.Conn
	eventually(t, "a stream opens to the peer that cannot be dialled", func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		clearDialBackoff(from.inner, to)
		var err error
		c, err = from.Open(ctx, to, protocol)
		return err == nil
	})
	t.Cleanup(func() { _ = c.Close() })
	if r, ok := c.(interface{ Relayed() bool }); !ok || !r.Relayed() {
		t.Error("the stream is direct, want a relayed one")
	}
	return c
}

// A node that cannot be dialled is reachable through a common member, but not for a stranger.
func TestReachedThroughAMember(t *testing.T) {
	relay, ends := relayedEnds(t, 2, nil)
	a, b := ends[0], ends[1]
	b.Handle("echo", func(_ context.Context, _ peer.ID, c net.Conn) {
		defer c.Close()
		_, _ = io.Copy(c, c) // the reader sees what is missing
	})
	c := openRelayed(t, a, b.ID(), "echo")
	const much = 1 << 20 // the library's own limit is 128 KiB
	go func() { _, _ = c.Write(make([]byte, much)) }()
	if n, err := io.ReadFull(c, make([]byte, much)); err != nil {
		t.Errorf("after %d bytes: %v", n, err)
	}
	if s := relay.Stats().Relay; s.Circuits < 1 || s.Bytes < 2*much || s.Waited > 0 {
		t.Errorf("counted %+v", s)
	}
	for _, n := range ends {
		if got := n.Outside(); len(got) != 1 || got[0] != relay.ID() {
			t.Errorf("Outside() = %v, want only the relay", got)
		}
	}
	if got := relay.Outside(); len(got) != 0 {
		t.Errorf("the relay's Outside() = %v, want none because the relay dialled no peer", got)
	}
}

// A member over its relay budget is slowed without losing data. Other senders are not slowed.
func TestRelayBudget(t *testing.T) {
	each := budget{rate: 512 << 10, burst: 1 << 20}
	relay, ends := relayedEnds(t, 3, func(c *Config) { c.tune.relayEach = each })
	greedy, modest, to := ends[0], ends[1], ends[2]
	to.Handle("count", func(_ context.Context, _ peer.ID, c net.Conn) {
		defer c.Close()
		n, err := io.Copy(io.Discard, c)
		if err == nil {
			fmt.Fprintln(c, n)
		}
	})
	send := func(from *Node, much int) error {
		c := openRelayed(t, from, to.ID(), "count")
		if _, err := c.Write(make([]byte, much)); err != nil {
			return err
		}
		if err := c.(interface{ CloseWrite() error }).CloseWrite(); err != nil {
			return err
		}
		var n int
		if _, err := fmt.Fscanln(c, &n); err != nil || n != much {
			return fmt.Errorf("%d of %d bytes, %w", n, much, err)
		}
		return nil
	}
	const much = 2 << 20
	begun := time.Now()
	if err := send(greedy, much); err != nil {
		t.Errorf("the greedy member's transfer failed: %v", err)
	}
	least := time.Duration((much - each.burst) / each.rate * float64(time.Second))
	if took := time.Since(begun); took < least {
		t.Errorf("with a budget of %v bytes/s, %v bytes were relayed in %v, want at least %v", each.rate, much, took, least)
	}
	waited := relay.Stats().Relay.Waited
	if err := send(modest, 256<<10); err != nil {
		t.Errorf("the modest member's transfer failed: %v", err)
	}
	if s := relay.Stats().Relay; waited == 0 || s.Waited-waited > 64<<10 { // the greedy member's acknowledgements may wait
		t.Errorf("%d bytes were delayed for the greedy member, then the stats are %+v; want delays only for the greedy member", waited, s)
	}
}

// Checks the meter against a simple model: no member, nor all together, ever exceed burst plus
// rate, and no member waits for another while the shared budget has room.
func TestRelayMeter(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		each, all := budget{100, 1000}, budget{250, 2500}
		start := time.Unix(1e9, 0)
		now := start
		m := newRelayMeter(each, all, func() time.Time { return now })
		type piece struct {
			of int
			n  float64
			at time.Time // when the bytes pass
		}
		var passed []piece
		for range rapid.IntRange(1, 60).Draw(t, "pieces") {
			now = now.Add(time.Duration(rapid.IntRange(0, 5000).Draw(t, "ms")) * time.Millisecond)
			p, n := rapid.IntRange(0, 4).Draw(t, "member"), rapid.IntRange(1, 900).Draw(t, "bytes")
			wait := m.chargeSender(peer.ID(fmt.Sprint(p)), n)
			passed = append(passed, piece{p, float64(n), now.Add(wait)})
			own, together := 0.0, 0.0
			for _, x := range passed {
				together += x.n
				if x.of == p {
					own += x.n
				}
			}
			if own <= each.burst && together <= all.burst && wait > 0 {
				t.Fatalf("member %d was delayed by %v within its burst", p, wait)
			}
		}
		for _, last := range passed {
			own, together, since := 0.0, 0.0, last.at.Sub(start).Seconds()
			for _, x := range passed {
				if x.at.After(last.at) {
					continue
				}
				together += x.n
				if x.of == last.of {
					own += x.n
				}
			}
			const rounded = 1e-3
			if own > each.burst+each.rate*since+rounded || together > all.burst+all.rate*since+rounded {
				t.Fatalf("over budget: in %vs the relay passed %v bytes of member %d and %v in total", since, own, last.of, together)
			}
		}
	})
}

// Many fake members neither grow the table beyond its limit nor evict a member that is over budget.
func TestRelayAccountsAreBounded(t *testing.T) {
	now := time.Unix(1e9, 0)
	m := newRelayMeter(budget{1, 10}, budget{1e9, 1e9}, func() time.Time { return now })
	m.chargeSender("greedy", 1e6)
	for i := range maxRelayAccounts + 100 { // each member beyond the limit makes the meter read all accounts
		m.chargeSender(peer.ID(fmt.Sprint(i)), 5)
	}
	if len(m.of) > maxRelayAccounts {
		t.Errorf("%d accounts", len(m.of))
	}
	if m.chargeSender("greedy", 1) == 0 {
		t.Error("a flood of new members reset the greedy member's debt")
	}
	if m.chargeSender("late", 1) == 0 {
		t.Error("a member beyond the account limit was not charged to the shared account")
	}
	now = now.Add(time.Minute)
	if m.chargeSender("later", 5) > 0 || len(m.of) > 2 {
		t.Errorf("after a minute a new member was delayed or paid-up accounts remain (%d accounts, want at most 2)", len(m.of))
	}
}

// A member that asks for a circuit to an absent node is not counted as a stranger.
func TestRelayCountsStrangersOnly(t *testing.T) {
	relay, ends := relayedEnds(t, 1, nil)
	absent, err := peer.IDFromPublicKey(pubOf(t, newKey(t)))
	check(t, err)
	member := ends[0]
	if err := member.inner.Connect(ctxT(t), peer.AddrInfo{ID: absent, Addrs: circuitAddrs(member.inner, member.gate, absent)}); err == nil {
		t.Fatal("an absent node was reached")
	}
	if (relayACL{relay.gate, relay.relayed}).AllowConnect(absent, nil, member.ID()) {
		t.Error("the relay allowed a stranger to open a circuit")
	}
	if got := relay.Stats().Relay.Refused["authority"]; got != 1 {
		t.Errorf("%d refusals, want the stranger's only", got)
	}
}

// No node dials the public addresses, which are only announced.
func TestNodeWithoutIPv4IsReachedThroughAMemberThatHasIt(t *testing.T) {
	t.Parallel()
	announcing := func(address string, bootstrap ...string) *Node {
		n, _ := start(t, func(c *Config) {
			c.Listen, c.Bootstrap = []string{"/ip4/127.0.0.1/tcp/0"}, bootstrap
			c.Announce = []string{address}
			c.allowed = func(_ peer.ID, a ma.Multiaddr, _ bool) bool { return !manet.IsPublicAddr(a) }
		})
		return n
	}
	relay := announcing("/ip4/34.1.2.3/tcp/1")
	entry := relay.inner.Network().ListenAddresses()
	at := entry[slices.IndexFunc(entry, manet.IsIPLoopback)].String() + "/p2p/" + relay.ID().String()
	six := announcing("/ip6/2a01:4f8::1/tcp/1", at)
	six.Handle("close", func(_ context.Context, _ peer.ID, c net.Conn) { c.Close() })
	laptop, _ := start(t, func(c *Config) {
		c.Bootstrap = []string{at}
		c.allowed = func(p peer.ID, a ma.Multiaddr, _ bool) bool {
			return !manet.IsPublicAddr(a) && (p != six.ID() || isRelayAddr(a))
		}
	})
	openRelayed(t, laptop, six.ID(), "close")
}
