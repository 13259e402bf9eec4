package p2p

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	pb "github.com/libp2p/go-libp2p-pubsub/pb"
	"github.com/libp2p/go-libp2p/core/peer"
	"google.golang.org/protobuf/proto"
)

// topicListener records the messages of a topic.
type topicListener struct {
	mu    sync.Mutex
	heard map[string]int
	from  map[string]peer.ID
}

func listenTo(t *testing.T, n *Node, topic string, ok func(msg string) bool) *topicListener {
	t.Helper()
	e := &topicListener{heard: make(map[string]int), from: make(map[string]peer.ID)}
	err := n.Subscribe(ctxLong(t), topic, func(_ context.Context, from peer.ID, msg []byte) bool {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.heard[string(msg)]++
		e.from[string(msg)] = from
		return ok == nil || ok(string(msg))
	})
	check(t, err)
	return e
}

func ctxLong(t *testing.T) context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	return ctx
}

func (e *topicListener) times(msg string) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.heard[msg]
}

// publishUntilHeard publishes new messages until all listeners receive one. Gossip is best effort,
// and a gossip mesh needs a heartbeat to form.
func publishUntilHeard(t *testing.T, n *Node, topic, prefix string, ears ...*topicListener) {
	t.Helper()
	i := 0
	eventually(t, prefix+" is heard by all", func() bool {
		msg := fmt.Sprintf("%s %d", prefix, i)
		i++
		check(t, n.Publish(ctxT(t), topic, []byte(msg)))
		for end := time.Now().Add(500 * time.Millisecond); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
			all := true
			for _, e := range ears {
				all = all && e.times(msg) > 0
			}
			if all {
				return true
			}
		}
		return false
	})
}

// startChain connects a – b – c, where a and c cannot reach each other.
func startChain(t *testing.T) (a, b, c *Node) {
	fw := newFirewall()
	a, b, c = startBehindFirewall(t, fw), startBehindFirewall(t, fw), startBehindFirewall(t, fw)
	fw.set(a, c)
	connect(t, a, b)
	connect(t, c, b)
	return a, b, c
}

func connect(t *testing.T, from, to *Node) {
	t.Helper()
	if _, err := from.Connect(ctxT(t), tcpAddr(t, to)); err != nil {
		t.Fatal(err)
	}
}

func TestRejectedMessagesAreNotForwarded(t *testing.T) {
	a, b, c := startChain(t)
	only := func(msg string) bool { return len(msg) < 4 || msg[:4] != "junk" }
	ea, eb, ec := listenTo(t, a, "news/1", nil), listenTo(t, b, "news/1", only), listenTo(t, c, "news/1", nil)
	publishUntilHeard(t, a, "news/1", "good", eb, ec)
	ec.mu.Lock()
	for msg, from := range ec.from {
		if from != b.ID() {
			t.Errorf("%q reached c from %v, want through b", msg, from)
		}
	}
	ec.mu.Unlock()
	// Junk reaches b and is not forwarded, although c subscribes to the topic.
	check(t, a.Publish(ctxT(t), "news/1", []byte("junk")))
	eventually(t, "b receives the junk", func() bool { return eb.times("junk") > 0 })
	publishUntilHeard(t, a, "news/1", "more", eb, ec) // all earlier messages have arrived by now
	if ec.times("junk") != 0 {
		t.Error("junk was relayed")
	}
	if ea.times("junk") != 0 || ea.times("good 0") != 0 {
		t.Error("a node's own messages came back to its validator")
	}
	if eb.times("junk") != 1 {
		t.Errorf("the validator saw the same message %d times, want 1", eb.times("junk"))
	}
	if err := b.Subscribe(ctxT(t), "news/1", nil); !errors.Is(err, ErrSubscribed) {
		t.Errorf("second Subscribe: %v, want ErrSubscribed", err)
	}
}

func TestOversizeGossip(t *testing.T) {
	a, b, _ := startChain(t)
	eb := listenTo(t, b, "big/1", nil)
	listenTo(t, a, "big/1", nil)
	publishUntilHeard(t, a, "big/1", "small", eb)
	if err := a.Publish(ctxT(t), "big/1", make([]byte, MaxGossip+1)); !errors.Is(err, ErrTooLarge) {
		t.Errorf("Publish over the limit: %v, want ErrTooLarge", err)
	}
	most := bytes.Repeat([]byte{7}, MaxGossip)
	check(t, a.Publish(ctxT(t), "big/1", most))
	eventually(t, "the largest message arrives", func() bool { return eb.times(string(most)) == 1 })

	// A message over the limit is dropped. The sender is a client, so that it has no pubsub that
	// opens streams of its own.
	cl, _ := start(t, func(c *Config) { c.ClientOnly, c.Listen = true, nil })
	connect(t, cl, b)
	s, err := cl.host.NewStream(ctxT(t), b.ID(), "/meshsub/1.1.0")
	check(t, err)
	over := bytes.Repeat([]byte{8}, MaxGossip+1)
	for _, data := range [][]byte{[]byte("by hand"), over, []byte("by hand, too")} {
		topic := a.gossip.fullTopicName("big/1")
		raw, err := proto.Marshal(&pb.RPC{Publish: []*pb.Message{{Topic: &topic, Data: data}}})
		check(t, err)
		if _, err := s.Write(append(binary.AppendUvarint(nil, uint64(len(raw))), raw...)); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "the messages within the limit arrive", func() bool {
		return eb.times("by hand") == 1 && eb.times("by hand, too") == 1
	})
	if eb.times(string(over)) != 0 {
		t.Error("an oversize message reached the validator")
	}
}

// One stream of a pair fails repeatedly. Plain pubsub would lose that direction the first time.
func TestGossipSurvivesLostStreams(t *testing.T) {
	a, b, _ := startChain(t)
	ea, eb := listenTo(t, a, "x/1", nil), listenTo(t, b, "x/1", nil)
	publishUntilHeard(t, a, "x/1", "first", eb)
	for i := range 3 {
		h := a.gossip.host
		h.mu.Lock()
		s := h.out[b.ID()]
		h.mu.Unlock()
		if s == nil {
			t.Fatal("no gossip stream")
		}
		check(t, s.Stream.Reset())
		eventually(t, "another stream", func() bool {
			h.mu.Lock()
			defer h.mu.Unlock()
			return h.out[b.ID()] != nil && h.out[b.ID()] != s
		})
		publishUntilHeard(t, a, "x/1", fmt.Sprint("a after ", i), eb)
		publishUntilHeard(t, b, "x/1", fmt.Sprint("b after ", i), ea)
	}
}

func TestReputationIsLenientAndDecays(t *testing.T) {
	now := time.Unix(1e9, 0)
	r := newReputation(func() time.Time { return now })
	say := func(p peer.ID, good, bad int) {
		for range good {
			r.countMessage(p, true)
		}
		for range bad {
			r.countMessage(p, false)
		}
	}
	say("honest, with some stale", 400, 300)
	say("new, with few", 0, junkFree)
	say("junk", 10, 1000)
	for p, want := range map[peer.ID]float64{"honest, with some stale": 0, "new, with few": 0, "junk": -1000, "unknown": 0} {
		if got := r.peerScore(p); got != want {
			t.Errorf("score of %q is %v, want %v", p, got, want)
		}
	}
	_, limits := scoreParams(r, newRTTTable())
	if r.peerScore("junk") > limits.GraylistThreshold {
		t.Error("a thousand refused messages did not get the peer graylisted")
	}
	now = now.Add(2 * reputationHalfLife)
	if got := r.peerScore("junk"); got != -250 {
		t.Errorf("score after two half-lives is %v, want -250", got)
	}
	now = now.Add(20 * time.Minute)
	if got := r.peerScore("junk"); got != 0 {
		t.Errorf("the score is still %v after 20 more minutes, want 0", got)
	}
	for i := range 2 * maxReputations {
		r.countMessage(peer.ID(fmt.Sprint(i)), false)
	}
	if len(r.peers) > maxReputations {
		t.Errorf("the reputation table grew to %d peers, want at most maxReputations", len(r.peers))
	}
}
