package carrier

import (
	"net/netip"
	"testing"
)

// Seek finds a path before any datagram is sent, so that QUIC can use it on the same socket.
func TestSeek(t *testing.T) {
	w := newWorld(t)
	a, b := w.add(0, true), w.add(1, true)
	var at netip.AddrPort
	w.until("a direct path is verified", func() (proved bool) {
		at, proved = a.carrier.FindDirectPath(b.id)
		return proved
	})
	if at != b.announced[0] {
		t.Errorf("the path leads to %s, want %s", at, b.announced[0])
	}
	if at, proved := a.carrier.FindDirectPath("nobody"); proved {
		t.Errorf("FindDirectPath returned %s for an unknown host", at)
	}
}
