package statesync

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// hostile adds a member that answers sessions with handle.
func (n *fakeNet) hostile(w *world, name string, handle func(c net.Conn)) peer.ID {
	w.admit(name, stmt.RoleNode)
	e := n.end(pub(name))
	e.Handle("", func(_ context.Context, _ peer.ID, c net.Conn) {
		defer c.Close()
		handle(c)
	})
	return e.id
}

// Members that never answer do not keep a node from one that does.
func TestSilentPeers(t *testing.T) {
	w, n, ctx := newWorld(t), newFakeNet(), context.Background()
	n.lossy = true
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		n.hostile(w, name, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
	}
	w.admit("n1", stmt.RoleNode)
	w.admit("n2", stmt.RoleNode)
	good, _ := start(t, w, n, "n1", t.TempDir())
	if _, err := good.Submit(ctx, w.raws...); err != nil {
		t.Fatal(err)
	}
	r, _ := start(t, w, n, "n2", t.TempDir())
	testwait.Until(t, waitLimit, "the honest peer's statements arrive", func() bool { return len(r.View().Members()) == 7 })
}

// A peer that always claims to have more, but sends nothing, is asked only once.
func TestEndlessRounds(t *testing.T) {
	w, n := newWorld(t), newFakeNet()
	rounds := make(chan struct{}, 100)
	p := n.hostile(w, "eve", func(c net.Conn) {
		rounds <- struct{}{}
		s := rawPeer{c}
		if _, err := s.receiveFrame(); err != nil {
			return
		}
		if err := s.sendFrame(aeFrame{Count: 1, Digest: make([]byte, 32)}); err != nil {
			return
		}
		f, err := s.receiveFrame()
		if err != nil {
			return
		}
		if err := s.sendFrame(aeFrame{Differ: make([]byte, (1<<f.Bits+7)/8)}); err != nil {
			return
		}
		if _, err := s.receiveFrame(); err != nil {
			return
		}
		if err := s.sendFrame(aeFrame{Cut: true}); err != nil {
			return
		}
		for f.More = true; f.More && err == nil; {
			f, err = s.receiveFrame()
		}
		_ = s.sendFrame(aeFrame{})
	})
	w.admit("n1", stmt.RoleNode)
	end := n.end(pub("n1"))
	r, err := Open(ReplicaConfig{Dir: t.TempDir(), Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel(), Streams: end})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if _, err := r.Submit(context.Background(), w.raws...); err != nil {
		t.Fatal(err)
	}
	if err := r.syncWith(context.Background(), p, r.outgoing.acquire(p, 1, func() {})); err != nil {
		t.Fatal(err)
	}
	if len(rounds) != 1 {
		t.Errorf("%d rounds", len(rounds))
	}
}

// Sessions run only with members, in both directions, and stop for a revoked peer.
func TestSessionsAreForMembers(t *testing.T) {
	w, n, ctx := newWorld(t), newFakeNet(), context.Background()
	w.admit("n1", stmt.RoleNode)
	r, _ := start(t, w, n, "n1", t.TempDir())
	asked := make(chan struct{}, 100)
	eve := n.end(pub("eve"))
	eve.Handle("", func(_ context.Context, _ peer.ID, c net.Conn) {
		asked <- struct{}{}
		c.Close()
	})
	serves := func() bool {
		a, b := net.Pipe()
		go r.serveSession(ctx, eve.id, b)
		s := rawPeer{a}
		defer a.Close()
		if err := s.sendFrame(aeFrame{Count: 1, Digest: make([]byte, 32)}); err != nil {
			return false
		}
		_, err := s.receiveFrame()
		return err == nil
	}
	if serves() || len(asked) > 0 {
		t.Error("the replica served or started a session with a non-member")
	}
	if _, err := r.Submit(ctx, w.admit("eve", stmt.RoleNode)); err != nil {
		t.Fatal(err)
	}
	if !serves() {
		t.Error("a member is not served")
	}
	testwait.Until(t, waitLimit, "the replica starts a session with the member", func() bool { return len(asked) > 0 })
	if _, err := r.Submit(ctx, w.member(stmt.MemberBody{Key: pub("eve"), Revoked: true})); err != nil {
		t.Fatal(err)
	}
	if serves() {
		t.Error("a revoked peer is served")
	}
}

func TestNewcomers(t *testing.T) {
	now := testNow
	n := newcomers{}
	peers := []peer.ID{"a", "b"}
	if got := n.duePeers(peers, now); !slices.Equal(got, peers) {
		t.Fatalf("due %v", got)
	}
	n.markStarted("a", now) // there was no room for b
	if got := n.duePeers(peers, now); !slices.Equal(got, []peer.ID{"b"}) {
		t.Errorf("the due peers are %v, want only the one whose session did not start", got)
	}
	now = now.Add(time.Minute)
	if got := n.duePeers(peers, now); !slices.Equal(got, []peer.ID{"b", "a"}) {
		t.Errorf("the due peers are %v, want the one with fewer sessions first", got)
	}
	for range len(newcomerDelays) {
		n.markStarted("a", now)
		now = now.Add(time.Minute)
	}
	if got := n.duePeers(peers, now); slices.Contains(got, "a") {
		t.Errorf("the due peers %v still include a, which has had all its sessions", got)
	}
}

func TestSessionSlots(t *testing.T) {
	var d sessionSlots
	begin := func(p peer.ID, most int) *sessionSlot { return d.acquire(p, most, func() {}) }
	a := begin("a", 2)
	if a == nil || begin("a", 2) != nil || begin("b", 2) == nil || begin("c", 2) != nil {
		t.Error("want at most one session per peer, and two in total")
	}
	d.release(a)
	if begin("c", 2) == nil {
		t.Error("a released session slot was not available again")
	}
}

// When all slots are taken, the peer that used the most time gives way. Time that brought new
// statements does not count.
func TestSessionSlotsAreShared(t *testing.T) {
	var d sessionSlots
	stopped := map[peer.ID]int{}
	begin := func(p peer.ID) *sessionSlot { return d.acquire(p, 2, func() { stopped[p]++ }) }
	slow, good := begin("slow"), begin("good")
	slow.began, good.began = slow.began.Add(-2*preemptLead), good.began.Add(-time.Hour)
	d.addCredit(good, int(time.Hour/creditPerStatement))
	if begin("new") == nil || stopped["slow"] != 1 || stopped["good"] != 0 {
		t.Fatalf("the stopped sessions are %v, want only the slow peer's", stopped)
	}
	d.release(slow) // its goroutine ends later, which must not end another session
	if len(d.running) != 2 || d.running["new"] == nil {
		t.Fatalf("%d sessions", len(d.running))
	}
	if begin("slow") != nil {
		t.Error("the slow peer at once regained a slot from a peer that had used less time")
	}
	if s := begin("newest"); s != nil || stopped["new"] != 0 {
		t.Error("a new peer displaced a session that had used about as little time")
	}
}

// More stalling members than slots do not keep a node from an honest peer, in either direction.
func TestColludingPeers(t *testing.T) {
	w, n, ctx := newWorld(t), newFakeNet(), context.Background()
	n.lossy = true
	var stalling []peer.ID
	for i := range 3 * maxSessions {
		stalling = append(stalling, n.hostile(w, fmt.Sprint("eve", i), func(c net.Conn) { _, _ = io.Copy(io.Discard, c) }))
	}
	w.admit("n1", stmt.RoleNode)
	r, _ := start(t, w, n, "n1", t.TempDir())
	if _, err := r.Submit(ctx, w.raws...); err != nil {
		t.Fatal(err)
	}
	for _, p := range stalling[:maxSessions] { // they open a session and then stay silent
		a, b := net.Pipe()
		defer a.Close()
		go r.serveSession(ctx, p, b)
	}
	testwait.Until(t, waitLimit, "all session slots are in use", func() bool {
		r.incoming.mu.Lock()
		defer r.incoming.mu.Unlock()
		return len(r.incoming.running) == maxSessions
	})
	for _, d := range []*sessionSlots{&r.incoming, &r.outgoing} { // pretend that they have stalled for a while
		d.mu.Lock()
		for p := range d.running {
			d.used[p] = usage{2 * preemptLead, time.Now()}
		}
		d.mu.Unlock()
	}
	w.admit("n2", stmt.RoleNode)
	if _, err := r.Submit(ctx, w.raws...); err != nil {
		t.Fatal(err)
	}
	a, b := net.Pipe()
	go r.serveSession(ctx, peer.ID(pub("n2").PeerID()), b)
	empty := w.state()
	if _, err := empty.Converse(a, true, func(raws [][]byte) error { applyAll(empty, raws); return nil }); err != nil || len(empty.View().Members()) != len(stalling)+2 {
		t.Fatalf("an honest peer is not served: %v, %d members", err, len(empty.View().Members()))
	}
}

// rawPeer exchanges single anti-entropy frames, so that a test can deviate from the protocol.
type rawPeer struct{ net.Conn }

type aeFrame struct {
	Count  int    `cbor:"n,omitempty"`
	Digest []byte `cbor:"h,omitempty"`
	Bits   int    `cbor:"k,omitempty"`
	Differ []byte `cbor:"d,omitempty"`
	Cut    bool   `cbor:"c,omitempty"`
	More   bool   `cbor:"m,omitempty"`
}

func (p rawPeer) sendFrame(f aeFrame) error {
	b, err := stmt.Marshal(f)
	if err == nil {
		_, err = p.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...))
	}
	return err
}

func (p rawPeer) receiveFrame() (f aeFrame, err error) {
	var size uint32
	if err := binary.Read(p, binary.BigEndian, &size); err != nil {
		return f, err
	}
	b := make([]byte, size)
	if _, err := io.ReadFull(p, b); err != nil {
		return f, err
	}
	return f, stmt.Unmarshal(b, &f)
}
