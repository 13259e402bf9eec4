package guestnet

import (
	"encoding/binary"
	"net/netip"
	"sync"

	"github.com/formthefog/formation/internal/wakeup"
)

// The limits of a MeshQueue, in datagrams and bytes. Further datagrams are dropped.
const maxMeshQueue, maxMeshQueueBytes = 512, 2 << 20

// MeshQueue collects datagrams for a MeshPort, so that one system call sends all that have come meanwhile. No
// datagram waits for a later one. It is safe for concurrent use.
type MeshQueue struct {
	ready chan struct{}

	mu     sync.Mutex
	frames *[]byte // from meshBuffers; nil: empty
	count  int
}

var meshBuffers = sync.Pool{New: func() any { return new([]byte) }}

// NewMeshQueue returns an empty queue.
func NewMeshQueue() *MeshQueue { return &MeshQueue{ready: make(chan struct{}, 1)} }

// Add copies a datagram, or drops it. It never blocks.
func (q *MeshQueue) Add(b []byte, addr netip.AddrPort) {
	if len(b) <= maxDatagram {
		q.AddLarge(b, addr)
	}
}

// AddLarge is Add for a port whose other end takes large datagrams.
func (q *MeshQueue) AddLarge(b []byte, addr netip.AddrPort) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(b) > maxLargeDatagram || q.count == maxMeshQueue || q.frames != nil && len(*q.frames) >= maxMeshQueueBytes {
		return
	}
	if q.frames == nil {
		q.frames = meshBuffers.Get().(*[]byte)
		*q.frames = (*q.frames)[:0]
		wakeup.Send(q.ready)
	}
	*q.frames = appendDatagram(*q.frames, b, addr)
	q.count++
}

// Ready delivers a value when SendTo should be called.
func (q *MeshQueue) Ready() <-chan struct{} { return q.ready }

// SendTo empties the queue, and blocks until the other side has accepted its datagrams.
func (q *MeshQueue) SendTo(p *MeshPort) error { return q.take(p.sendFrames) }

func (q *MeshQueue) take(use func(frames []byte) error) error {
	q.mu.Lock()
	frames := q.frames
	q.frames, q.count = nil, 0
	q.mu.Unlock()
	if frames == nil {
		return nil
	}
	defer meshBuffers.Put(frames)
	return use(*frames)
}

// firstFrames returns the length of the first frames that reach size, and what their datagrams count for Limits.
func firstFrames(frames []byte, size int) (length, cost int) {
	for length < size {
		n := int(binary.BigEndian.Uint16(frames[length:]))
		length, cost = length+2+n, cost+n-1-meshAddressSize+packetCost
	}
	return length, cost
}
