package copies_test

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"
)

// route is the state of one direction between two nodes.
type route int

const (
	passes  route = iota
	hangs         // bytes wait until the route passes again
	refuses       // connections break, and new ones fail
)

const mostNodes = 4

// trialNetwork carries connections. Bytes that were written arrive even if their sender dies.
type trialNetwork struct {
	delay time.Duration
	pumps sync.WaitGroup

	mu      sync.Mutex
	routes  [mostNodes][mostNodes]route
	off     [mostNodes]bool // without power
	changed chan struct{}
}

func (n *trialNetwork) change(do func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	do()
	if n.changed != nil {
		close(n.changed)
		n.changed = nil
	}
}

func (n *trialNetwork) route(from, to int) (route, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.changed == nil {
		n.changed = make(chan struct{})
	}
	if n.off[from] || n.off[to] {
		return hangs, n.changed
	}
	return n.routes[from][to], n.changed
}

// await reports whether a route passes, once it no longer hangs.
func (n *trialNetwork) await(ctx context.Context, from, to int) bool {
	for {
		r, changed := n.route(from, to)
		if r != hangs {
			return r == passes
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

var errRefused = errors.New("connection refused")

// connect returns the two ends of a new connection. Each end closes when its process dies.
func (n *trialNetwork) connect(from, to int, dialer, listener *process) (net.Conn, net.Conn) {
	near, nearInside := net.Pipe()
	far, farInside := net.Pipe()
	n.pumps.Go(func() { n.pump(from, to, dialer, nearInside, farInside) })
	n.pumps.Go(func() { n.pump(to, from, listener, farInside, nearInside) })
	return &processConn{near, dialer}, &processConn{far, listener}
}

func (n *trialNetwork) pump(from, to int, sender *process, in, out net.Conn) {
	defer out.Close()
	defer context.AfterFunc(sender.ctx, func() { in.Close() })()
	buffer := make([]byte, 16<<10)
	for {
		size, err := in.Read(buffer)
		time.Sleep(n.delay)
		if !n.await(context.Background(), from, to) {
			in.Close()
			return
		}
		if err != nil {
			return
		}
		out.Write(buffer[:size]) // if the receiver has gone, the other pump tells the sender
	}
}

// processConn sends nothing once its process is dead.
type processConn struct {
	net.Conn
	p *process
}

func (c *processConn) Write(data []byte) (int, error) {
	if !c.p.isAlive() {
		return 0, net.ErrClosed
	}
	return c.Conn.Write(data)
}
