package p2p

import (
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"
)

// A node neither dials nor accepts a peer that it avoids.
func TestAvoidedPeers(t *testing.T) {
	nobody := func(c *Config) { c.Avoid = func(peer.ID) bool { return true } }
	shy, _ := start(t, nobody)
	other, _ := start(t, nil)
	if _, err := shy.Connect(t.Context(), tcpAddr(t, other)); err == nil {
		t.Error("the node connected to a peer that it avoids")
	}
	if _, err := other.Connect(t.Context(), tcpAddr(t, shy)); err == nil {
		t.Error("the node accepted a connection from a peer that it avoids")
	}
}
