package p2p

import (
	"context"
	"net"
	"slices"
	"sync"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/p2p/internal/pacer"
)

// protoEcho returns each byte that it gets. A pacer learns from it how long its data waits on the way.
const protoEcho = "echo/1"

// pacers has one pacer for each peer with a stream of Config.Bulk.
type pacers struct {
	mu     sync.Mutex
	byPeer map[peer.ID]*sharedPacer
}

type sharedPacer struct {
	*pacer.Pacer
	streams int
}

func serveEcho(ctx context.Context, _ peer.ID, c net.Conn) {
	defer context.AfterFunc(ctx, func() { c.Close() })()
	pacer.Echo(c)
}

// newConn returns the connection for a stream of a bare protocol name.
func (n *Node) newConn(s network.Stream, proto string) net.Conn {
	if !slices.Contains(n.cfg.Bulk, proto) {
		return streamConn{s}
	}
	return n.newBulkConn(n.ctx, s)
}

// newBulkConn uses its peer's pacer until ctx ends, or until it is closed.
func (n *Node) newBulkConn(ctx context.Context, s network.Stream) bulkConn {
	p, release := n.retainPacer(s.Conn().RemotePeer())
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(ctx, release)
	return bulkConn{streamConn{s}, p, ctx, cancel}
}

func (n *Node) retainPacer(to peer.ID) (_ *pacer.Pacer, release func()) {
	all := &n.pacers
	all.mu.Lock()
	defer all.mu.Unlock()
	p := all.byPeer[to]
	if p == nil {
		p = &sharedPacer{Pacer: pacer.New(func(ctx context.Context) (net.Conn, error) { return n.Open(ctx, to, protoEcho) })}
		all.byPeer[to] = p
	}
	p.streams++
	return p.Pacer, func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		if p.streams--; p.streams == 0 {
			p.Close()
			delete(all.byPeer, to)
		}
	}
}

// bulkConn is a stream whose writes wait for its peer's pacer.
type bulkConn struct {
	streamConn
	pacer *pacer.Pacer
	open  context.Context
	end   context.CancelFunc
}

func (c bulkConn) Write(p []byte) (int, error) { return c.pacer.Write(c.open, c.Stream, p) }

func (c bulkConn) Close() error {
	defer c.end()
	return c.streamConn.Close()
}

func (c bulkConn) Reset() error {
	defer c.end()
	return c.Stream.Reset()
}
