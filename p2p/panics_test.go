package p2p

import (
	"context"
	"io"
	"net"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/panics"
)

// A panic in a handler or validator drops one stream or message, and the node keeps running.
func TestPanicEndsOneRequest(t *testing.T) {
	before := panics.Counts()
	a, _ := start(t, nil)
	b, _ := start(t, func(c *Config) { c.Bootstrap = []string{quicAddr(t, a)} })
	a.Handle("answer/1", func(_ context.Context, _ peer.ID, c net.Conn) {
		defer c.Close()
		var question [1]byte
		if _, err := io.ReadFull(c, question[:]); err != nil {
			return
		}
		if question[0] == '!' {
			panic("broken")
		}
		_, _ = c.Write(question[:])
	})
	ask := func(question string) string {
		t.Helper()
		c, err := b.Open(t.Context(), a.ID(), "answer/1")
		check(t, err)
		defer c.Close()
		if _, err := io.WriteString(c, question); err != nil {
			t.Fatal(err)
		}
		got, _ := io.ReadAll(c) // a reset is an answer too
		return string(got)
	}
	eventually(t, "they meet", func() bool { return len(b.PeerInfo()) > 0 })
	if got := ask("!"); got != "" {
		t.Errorf("a handler that panicked answered %q", got)
	}
	if got := ask("?"); got != "?" {
		t.Errorf("the stream after the panic got %q, want \"?\"", got)
	}
	heard := listenTo(t, a, "news", func(msg string) bool {
		if msg[0] == '!' {
			panic("broken")
		}
		return true
	})
	listenTo(t, b, "news", nil)
	publishUntilHeard(t, b, "news", "!", heard)
	publishUntilHeard(t, b, "news", "?", heard)
	after := panics.Counts()
	if after[panics.Stream]-before[panics.Stream] != 1 || after[panics.Gossip] == before[panics.Gossip] {
		t.Errorf("counted %v, then %v", before, after)
	}
}
