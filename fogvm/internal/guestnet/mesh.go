package guestnet

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p/panics"
)

// maxMeshQueue limits the guest's datagrams that wait for formd. Further ones are dropped.
const maxMeshQueue = 512

// Mesh relays mesh datagrams between the guest's NIC and formd. It outlives both QEMU and
// formd, and drops datagrams for a side that is absent. The zero value is ready to use.
type Mesh struct {
	shaper atomic.Pointer[shaper] // of the last Network; nil: none yet

	mu    sync.Mutex
	table addressTable
	wire  *frameWriter         // nil while QEMU is not running
	port  *meshQueue           // nil while formd is not connected
	where []guestwire.Location // the latest locations of the guest's peers
}

type meshQueue struct {
	c     net.Conn
	queue chan meshOut
}

type meshOut struct {
	b  []byte
	to netip.AddrPort
}

func (m *Mesh) setWriter(w *frameWriter) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.wire = w
}

// interceptFrame handles a frame for the mesh, and then returns true. It never blocks.
func (m *Mesh) interceptFrame(frame []byte) bool {
	if !isForMesh(frame) {
		return false
	}
	b, at, ok := meshDatagram(frame)
	if !ok {
		return true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	to, known := m.table.realAddress(at)
	if !known || m.port == nil {
		return true
	}
	wakeup.TryPut(m.port.queue, meshOut{bytes.Clone(b), to})
	return true
}

func (m *Mesh) deliverToGuest(buf, b []byte, from netip.AddrPort) []byte {
	m.mu.Lock()
	at, ok := m.table.virtualAddress(from)
	w := m.wire
	m.mu.Unlock()
	if !ok || w == nil {
		return buf
	}
	buf = appendMeshFrame(buf[:0], b, at)
	w.sendFrame(buf)
	return buf
}

// setLocations stores the addresses of peers, and returns them translated to virtual addresses.
func (m *Mesh) setLocations(where []MeshLocation) []guestwire.Location {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.table.pinOnly(lists.Map(where, func(l MeshLocation) netip.AddrPort { return l.At }))
	m.where = nil
	for _, l := range where {
		if at, ok := m.table.virtualAddress(l.At); ok {
			m.where = append(m.where, guestwire.Location{Key: KeyText(l.Key), At: at})
		}
	}
	return m.where
}

// Locations returns the virtual addresses of the guest's peers.
func (m *Mesh) Locations() []guestwire.Location {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.where
}

// attachFormd makes c the only connection from formd.
func (m *Mesh) attachFormd(c net.Conn) *meshQueue {
	q := &meshQueue{c, make(chan meshOut, maxMeshQueue)}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.port != nil {
		m.port.c.Close()
	}
	m.port = q
	return q
}

func (m *Mesh) detachFormd(q *meshQueue) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.port == q {
		m.port = nil
	}
}

// Serve relays the frames of formd's MeshPort on c, until c ends or another call replaces it. It
// first calls reply, and returns if that fails. It calls located with each new list of peers.
func (m *Mesh) Serve(ctx context.Context, c net.Conn, reply func() bool, located func([]guestwire.Location)) {
	q := m.attachFormd(c) // before the reply, so that no datagram after it is lost
	defer m.detachFormd(q)
	if !reply() {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	var writing sync.WaitGroup
	defer writing.Wait()
	defer cancel()
	writing.Go(func() {
		defer panics.Contain(panics.Packet, nil)
		defer c.Close()
		port := NewMeshPort(c)
		for out := range wakeup.Values(ctx, q.queue) {
			if s := m.shaper.Load(); s != nil && s.send.wait(ctx, len(out.b)+packetCost) != nil {
				return
			}
			if port.Send(out.b, out.to) != nil {
				return // formd has disconnected
			}
		}
	})
	var buf []byte
	for {
		b, from, where, err := readMeshFrame(c)
		switch {
		case err != nil:
			return
		case from.IsValid():
			if s := m.shaper.Load(); s != nil && s.receive.wait(ctx, len(b)+packetCost) != nil {
				return
			}
			buf = m.deliverToGuest(buf, b, from)
		default:
			located(m.setLocations(where))
		}
	}
}
