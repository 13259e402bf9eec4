package guestnet

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Mesh relays mesh datagrams between the guest's NIC and formd. It outlives both QEMU and
// formd, and drops datagrams for a side that is absent. The zero value is ready to use.
type Mesh struct {
	// Isolated drops all datagrams, in both directions.
	Isolated atomic.Bool

	shaper atomic.Pointer[shaper] // of the last Network; nil: none yet
	idle   idleWatch

	mu    sync.Mutex
	table addressTable
	wire  *frameWriter         // nil while QEMU is not running
	port  *formdLink           // nil while formd is not connected
	where []guestwire.Location // the latest locations of the guest's peers
}

type formdLink struct {
	c       net.Conn
	queue   *MeshQueue
	largeAt netip.AddrPort // the address to which this formd takes large datagrams; under Mesh.mu
}

func (m *Mesh) setWriter(w *frameWriter) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.wire = w
}

// interceptFrame handles a frame for the mesh, and then returns true. It never blocks.
func (m *Mesh) interceptFrame(frame []byte) bool {
	if !isForMesh(frame) {
		m.idle.seen.Or(uint32(activityOfFrame(frame)))
		return false
	}
	b, at, ok := meshDatagram(frame)
	if !ok {
		return true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	to, known := m.table.realAddress(at)
	if !known || m.port == nil || m.Isolated.Load() {
		return true
	}
	m.idle.seen.Or(uint32(activityOfDatagram(b)))
	if len(b) <= maxDatagram || to == m.port.largeAt {
		m.port.queue.AddLarge(b, to)
	}
	return true
}

func (m *Mesh) deliverToGuest(ctx context.Context, datagrams [][]byte, from netip.AddrPort) error {
	limit := &m.currentShaper().receive
	for _, b := range datagrams {
		if err := limit.wait(ctx, len(b)+packetCost); err != nil {
			return err
		}
	}
	m.mu.Lock()
	at, ok := m.table.virtualAddress(from)
	w := m.wire
	ok = ok && !m.Isolated.Load() && m.idle.admit(datagrams, from)
	m.mu.Unlock()
	if !ok || w == nil {
		return nil
	}
	frames := meshBuffers.Get().(*[]byte)
	defer meshBuffers.Put(frames)
	*frames = (*frames)[:0]
	for _, b := range datagrams {
		*frames = appendMeshFrame(*frames, b, at)
	}
	w.sendFrames(*frames, len(datagrams))
	return nil
}

// sendToFormd sends frames at once, or in turns with the guest's connections if its speed is limited.
func (m *Mesh) sendToFormd(ctx context.Context, port *MeshPort, frames []byte) error {
	for limit := &m.currentShaper().send; len(frames) > 0; {
		n, cost := firstFrames(frames, limit.turn(len(frames)))
		if err := limit.wait(ctx, cost); err != nil {
			return err
		}
		if err := port.sendFrames(frames[:n]); err != nil {
			return err
		}
		frames = frames[n:]
	}
	return nil
}

func (m *Mesh) currentShaper() *shaper {
	if s := m.shaper.Load(); s != nil {
		return s
	}
	return new(shaper)
}

// setLocations stores the addresses of peers, and returns them translated to virtual addresses.
func (m *Mesh) setLocations(where []MeshLocation) []guestwire.Location {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.table.pinOnly(lists.Map(where, func(l MeshLocation) netip.AddrPort { return l.At }))
	m.where = nil
	for _, l := range where {
		if at, ok := m.table.virtualAddress(l.At); ok {
			m.where = append(m.where, guestwire.Location{Key: KeyText(l.Key), At: at, Large: l.Large})
		}
		if l.Large && m.port != nil {
			m.port.largeAt = l.At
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
func (m *Mesh) attachFormd(c net.Conn) *formdLink {
	q := &formdLink{c: c, queue: NewMeshQueue()}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.port != nil {
		m.port.c.Close()
	}
	m.port = q
	return q
}

func (m *Mesh) detachFormd(q *formdLink) {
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
	port := NewMeshPort(c)
	writing.Go(func() {
		defer panics.Contain(panics.Packet, nil)
		defer c.Close()
		for wakeup.Wait(ctx, q.queue.ready) {
			if q.queue.take(func(frames []byte) error { return m.sendToFormd(ctx, port, frames) }) != nil {
				return // formd has disconnected
			}
		}
	})
	for {
		b, from, where, err := readMeshFrame(port.r)
		switch {
		case err != nil:
			return
		case from.IsValid():
			if all, err := port.withFollowing(b, from); err != nil || m.deliverToGuest(ctx, all, from) != nil {
				return
			}
		default:
			located(m.setLocations(where))
		}
	}
}
