package guestnet

import (
	"bytes"
	"context"
	"net/netip"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// Activity is a set of kinds of traffic. Size tells work from chatter, because the mesh is encrypted.
type Activity uint32

// The kinds of traffic.
const (
	Work        Activity = 1 << iota // a packet with content
	Chatter                          // an acknowledgement, a keepalive, or the start or end of a connection
	MeshChatter                      // the same on the mesh, or a handshake
)

const (
	largestEmptyFrame = 94 // a SYN by IPv6

	// WireGuard's types of messages, and their sizes with nothing and with an empty TCP segment inside.
	handshakeStart, transportData        = 1, 4
	keepaliveBytes, largestEmptyDatagram = 32, 112

	maxHeld = 64
)

// activityOfFrame ignores ARP and multicast, which an idle guest sends too.
func activityOfFrame(frame []byte) Activity {
	switch {
	case len(frame) < header.EthernetMinimumSize || frame[0]&1 != 0 || header.Ethernet(frame).Type() == header.ARPProtocolNumber:
		return 0
	case len(frame) > largestEmptyFrame:
		return Work
	}
	return Chatter
}

func activityOfDatagram(b []byte) Activity {
	switch {
	case len(b) <= keepaliveBytes || b[0] != handshakeStart && b[0] != transportData:
		return 0
	case b[0] == transportData && len(b) > largestEmptyDatagram:
		return Work
	}
	return MeshChatter
}

// idleWatch is the part of a Mesh that serves a guest's sleep.
type idleWatch struct {
	seen  atomic.Uint32
	knock func() // under Mesh.mu; nil: datagrams pass
	held  []heldDatagram
}

type heldDatagram struct {
	bytes []byte
	from  netip.AddrPort
}

// TakeActivity returns the guest's traffic since the last call, also that outside the mesh.
func (m *Mesh) TakeActivity() Activity { return Activity(m.idle.seen.Swap(0)) }

// Hold keeps the newest datagrams for the guest until Release. It calls knock for each, except for keepalives.
func (m *Mesh) Hold(knock func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.idle.knock = knock
}

// Release delivers what Hold has kept. A peer would repeat its handshake only after five seconds.
func (m *Mesh) Release(ctx context.Context) {
	m.mu.Lock()
	held := m.idle.held
	m.idle.knock, m.idle.held = nil, nil
	m.mu.Unlock()
	for _, d := range held {
		_ = m.deliverToGuest(ctx, [][]byte{d.bytes}, d.from) // it fails only when ctx has ended
	}
}

// admit reports whether datagrams for the guest may pass now. It needs Mesh.mu.
func (w *idleWatch) admit(datagrams [][]byte, from netip.AddrPort) bool {
	for _, b := range datagrams {
		kind := activityOfDatagram(b)
		w.seen.Or(uint32(kind))
		if kind != 0 && w.knock != nil {
			w.held = append(w.held[max(len(w.held)+1-maxHeld, 0):], heldDatagram{bytes.Clone(b), from})
			w.knock()
		}
	}
	return w.knock == nil
}
