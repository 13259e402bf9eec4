package statesync

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// For a while after a sign of a twin, a node delivers its registers by sessions.
func TestRegistersGoBySessionsAfterATwin(t *testing.T) {
	ctx, w := context.Background(), newWorld(t)
	w.admit("n1", stmt.RoleNode)
	r, stop := start(t, w, newFakeNet(), "n1", t.TempDir())
	if _, err := r.Submit(ctx, w.raws...); err != nil {
		t.Fatal(err)
	}
	stop() // so that no session loop takes the flag
	r, err := Open(r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	}()
	for _, c := range []struct {
		version, twin string
		seen          time.Duration
		hurries       bool
	}{{"1", "", 0, false}, {"2", "?", time.Second, true}, {"2", "?", time.Second, false}, {"3", "?", 2 * twinSessionTime, false}} {
		r.own.Status.Twin, r.twinSeen = c.twin, r.cfg.Boot()-c.seen
		if err := r.SetNode(ctx, crdt.Node{Version: c.version}); err != nil {
			t.Fatal(err)
		}
		if got := r.takeUrgent(); got != c.hurries {
			t.Errorf("%+v: takeUrgent() = %v, want the opposite", c, got)
		}
	}
}

// A copy's answer reaches the peer even if the session in which it learned of the original is still
// running.
func TestAnswerToATwinWaitsForASession(t *testing.T) {
	for _, busy := range []string{"copy", "peer"} {
		synctest.Test(t, func(t *testing.T) {
			ctx, w, n := t.Context(), newWorld(t), newFakeNet()
			w.admit("copy", stmt.RoleNode)
			w.admit("peer", stmt.RoleNode)
			other, _ := start(t, w, n, "peer", t.TempDir())
			r, err := Open(ReplicaConfig{Dir: t.TempDir(), Key: keyOf("copy"), Network: w.net, Root: w.root, Engine: crdt.NewModel(), Streams: n.end(pub("copy"))})
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			for _, each := range []*Replica{r, other} {
				if _, err := each.Submit(ctx, w.raws...); err != nil {
					t.Fatal(err)
				}
			}
			r.own.SetNode(crdt.Node{Version: "answer"})
			r.own.Status.YieldedToTwin, r.own.Status.OwesAnswer = true, true
			sessions, with := &r.outgoing, other.key
			if busy == "peer" {
				sessions, with = &other.incoming, r.key
			}
			earlier := sessions.acquire(peer.ID(with.PeerID()), 1, func() {})
			synctest.Wait() // the peer serves
			answered := make(chan error, 1)
			go func() { answered <- r.AnswerTwin(ctx) }()
			synctest.Wait()
			sessions.release(earlier)
			if err := <-answered; err != nil {
				t.Fatal(err)
			}
			testwait.Until(t, waitLimit, "the peer has the answer, though the "+busy+" was busy", func() bool {
				got, _ := other.View().Node(r.key)
				return got.Version == "answer"
			})
		})
	}
}
