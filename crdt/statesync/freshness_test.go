package statesync

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestFreshness(t *testing.T) {
	f := freshness{resync: make(chan struct{}, 1)}
	start := f.waitFor(0)
	if isClosed(start) || len(f.resync) != 0 || f.waitFor(0) != start {
		t.Fatal("before any session, waitFor(0) should return one open channel and request no resync")
	}
	f.advanceTo(0)
	if !isClosed(start) || !isClosed(f.waitFor(0)) {
		t.Fatal("the state is not fresh after a session")
	}
	five, seven := f.waitFor(5*time.Second), f.waitFor(7*time.Second)
	if isClosed(five) || len(f.resync) != 1 {
		t.Fatal("after a sleep the old state counts as fresh, or no resync was requested")
	}
	if since, waits := f.earliestWait(); !waits || since != 5*time.Second {
		t.Errorf("longest wait: %v, %v", since, waits)
	}
	f.advanceTo(6 * time.Second)
	if !isClosed(five) || isClosed(seven) {
		t.Error("a session that began between two waits should end only the first wait")
	}
	f.advanceTo(3 * time.Second) // a slow, earlier session
	if !isClosed(f.waitFor(6*time.Second)) || isClosed(seven) {
		t.Error("a slow, earlier session changed which waits have ended")
	}
	f.advanceTo(7 * time.Second)
	if _, waits := f.earliestWait(); !isClosed(seven) || waits {
		t.Error("the last wait did not end after a new enough session")
	}
}

// After a sleep only a new session counts, and it starts at once even if old ones hang. Unlike at a
// start, having no peers does not mean that the node is alone.
func TestResynchronise(t *testing.T) {
	w, n := newWorld(t), newFakeNet()
	n.lossy = true
	w.admit("n1", stmt.RoleNode)
	w.admit("n2", stmt.RoleNode)
	n.hostile(w, "mute", func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
	other, _ := start(t, w, n, "n1", t.TempDir())
	if _, err := other.Submit(context.Background(), w.raws...); err != nil {
		t.Fatal(err)
	}
	var clock atomic.Int64
	end := n.end(pub("n2"))
	r, err := Open(ReplicaConfig{
		Dir: t.TempDir(), Key: keyOf("n2"), Network: w.net, Root: w.root, Engine: crdt.NewModel(), Gossip: end, Streams: end,
		SyncInterval: 20 * time.Millisecond, Boot: func() time.Duration { return time.Duration(clock.Load()) },
	})
	if err != nil {
		t.Fatal(err)
	}
	n.hello(t, w, end, r)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	testwait.Until(t, waitLimit, "the first synchronisation", func() bool { return isClosed(r.Synced(0)) })

	woke := time.Hour
	clock.Store(int64(woke))
	testwait.Until(t, waitLimit, "synchronisation after a sleep", func() bool { return isClosed(r.Synced(woke)) })

	n.setCut(pub("n1"), true)
	n.setCut(pub("mute"), true)
	woke = 2 * time.Hour
	clock.Store(int64(woke))
	failed := r.Stats().FailedSessions
	n.setCut(pub("mute"), false)
	again := r.Synced(woke)
	// It has tried all peers in vain.
	testwait.Until(t, waitLimit, "a session", func() bool {
		r.outgoing.mu.Lock()
		defer r.outgoing.mu.Unlock()
		return len(r.outgoing.running) > 0 || r.Stats().FailedSessions > failed
	})
	if isClosed(again) {
		t.Fatal("the replica counts as synchronised although no peer answered")
	}
	n.setCut(pub("mute"), true)
	if r.shouldGiveUp(0, aloneAfter+1) || !r.shouldGiveUp(0, giveUpAfter+1) {
		t.Error("a replica that lost its peers should give up after giveUpAfter, not after aloneAfter")
	}
	clock.Store(int64(woke + giveUpAfter + 1))
	testwait.Until(t, waitLimit, "alone", func() bool { return isClosed(again) })
}
