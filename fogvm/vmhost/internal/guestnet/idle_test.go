package guestnet

import (
	"net/netip"
	"testing"
)

func TestOnlyHandshakesAndDataWakeAGuest(t *testing.T) {
	for name, c := range map[string]struct {
		kind       byte
		size       int
		isIsolated bool
		want       Activity
	}{
		"a keepalive": {4, 32, false, 0}, "a late answer": {2, 92, false, 0}, "a handshake": {1, 148, false, MeshChatter},
		"a SYN": {4, 96, false, MeshChatter}, "a query": {4, 128, false, Work}, "a query for an isolated guest": {4, 128, true, 0},
	} {
		m, knocks := new(Mesh), 0
		m.Isolated.Store(c.isIsolated)
		m.Hold(func() { knocks++ })
		for range 2 * maxHeld {
			if err := m.deliverToGuest(t.Context(), [][]byte{append([]byte{c.kind}, make([]byte, c.size-1)...)}, netip.MustParseAddrPort("192.0.2.1:51820")); err != nil {
				t.Fatal(err)
			}
		}
		if got := m.TakeActivity(); got != c.want || (knocks > 0) != (got != 0) || len(m.idle.held) != min(knocks, maxHeld) {
			t.Errorf("%s: activity %d, %d knocks, and %d datagrams held", name, got, knocks, len(m.idle.held))
		}
	}
}
