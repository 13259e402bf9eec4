package serving

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p/fair"
)

// Limits on concurrent API streams. A peer uses one for each running request or followed stream.
const (
	maxAPIStreamsPerPeer = api.MaxStreamsPerPeer
	maxAPIStreams        = 256
	// peerWriteTimeout is how long a write may wait for the peer to read.
	peerWriteTimeout = 30 * time.Second
)

var (
	errTooManyAPIStreams = errors.New("too many API streams")
	errNoRequest         = errors.New("the stream carried no complete request")
)

// PeerListener turns libp2p streams into connections for an http.Server. At the limit, the peer
// with the most streams loses one to a peer with fewer.
type PeerListener struct {
	*sitelink.Queue
	refused func(from peer.ID, reason string, err error)
	slots   *fair.Semaphore
}

// NewPeerListener returns a listener that reports each stream that it refuses.
func NewPeerListener(refused func(from peer.ID, reason string, err error)) *PeerListener {
	return &PeerListener{Queue: sitelink.NewQueue(peerListenerAddr{}), refused: refused, slots: fair.New(maxAPIStreams, maxAPIStreamsPerPeer)}
}

// servedConn is one API stream. It records its peer and signals when it is closed.
type servedConn struct {
	net.Conn
	from       peer.ID
	began      time.Time
	gotRequest atomic.Bool
	evicted    atomic.Bool // its slot went to another peer
	once       sync.Once
	closed     chan struct{}
}

// Close closes the connection once.
func (c *servedConn) Close() error {
	err := net.ErrClosed
	c.once.Do(func() {
		err = c.Conn.Close()
		close(c.closed)
	})
	return err
}

// Write fails if the peer does not read in time.
func (c *servedConn) Write(b []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(peerWriteTimeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// HandleStream returns when the server has finished with c.
func (l *PeerListener) HandleStream(ctx context.Context, from peer.ID, c net.Conn) {
	s := &servedConn{Conn: c, from: from, began: time.Now(), closed: make(chan struct{})}
	defer s.Close()
	slot := l.slots.Acquire(from, func() {
		s.evicted.Store(true)
		s.Close()
	})
	if slot == nil {
		l.refused(from, RefusedRate, errTooManyAPIStreams)
		return
	}
	defer l.slots.Release(slot)
	if !l.Push(s) {
		return
	}
	if !wakeup.Wait(ctx, s.closed) {
		return
	}
	switch {
	case s.evicted.Load():
		l.refused(from, RefusedRate, errTooManyAPIStreams)
	case s.gotRequest.Load():
	case time.Since(s.began) >= HeaderTimeout:
		l.refused(from, RefusedTime, errNoRequest)
	default:
		l.refused(from, RefusedShape, errNoRequest)
	}
}

// peerListenerAddr names the listener in logs.
type peerListenerAddr struct{}

func (peerListenerAddr) Network() string { return "libp2p" }
func (peerListenerAddr) String() string  { return api.Proto }
