package main_test

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// network is TCP in memory. It waits only on channels, so virtual time can pass. It has no latency,
// because virtual time stands still while a goroutine waits for a mutex whose holder waits for a reply.
type network struct {
	listeners sync.Map // *listener by address
	ports     atomic.Uint32
	heldUntil atomic.Int64 // see holdGossip; in Unix nanoseconds
}

// nodeAddresses has the nodes, and no kit or visitor.
var nodeAddresses = netip.MustParsePrefix("10.0.0.0/24")

// holdGossip delays all traffic between nodes, so that two kits sign without knowing of each other.
func (n *network) holdGossip(d time.Duration) { n.heldUntil.Store(time.Now().Add(d).UnixNano()) }

// process is one program on the network. It implements p2p.TCP.
type process struct {
	net   *network
	ip    netip.Addr
	alive context.Context
	kill  context.CancelFunc // breaks all its connections
	// writesLeft, if positive, is the number of messages that the process sends before it is killed.
	writesLeft atomic.Int64
}

func (n *network) newProcess(ip string) *process {
	p := &process{net: n, ip: netip.MustParseAddr(ip)}
	p.alive, p.kill = context.WithCancel(context.Background())
	return p
}

func (p *process) Listen(_, address string) (net.Listener, error) {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	l := &listener{process: p, at: net.TCPAddrFromAddrPort(at), conns: make(chan net.Conn, 64)}
	l.open, l.end = context.WithCancel(context.Background())
	p.net.listeners.Store(address, l)
	return l, nil
}

func (p *process) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	found, _ := p.net.listeners.Load(address)
	l, ok := found.(*listener)
	if !ok || l.open.Err() != nil || l.process.alive.Err() != nil || p.alive.Err() != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	from := &net.TCPAddr{IP: p.ip.AsSlice(), Port: int(10000 + p.net.ports.Add(1)%40000)}
	ours, theirs := net.Pipe()
	select {
	case l.conns <- l.process.newConn(theirs, l.at, from):
		return p.newConn(ours, from, l.at), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

type listener struct {
	process *process
	at      net.Addr
	conns   chan net.Conn
	open    context.Context
	end     context.CancelFunc
}

func (l *listener) Addr() net.Addr { return l.at }
func (l *listener) Close() error   { l.end(); return nil }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

// bufferedConn adds a send buffer to one end of a net.Pipe. The buffer is delivered after Close too.
type bufferedConn struct {
	net.Conn
	process       *process
	local, remote net.Addr
	unsent        chan []byte
	open          context.Context
	end           context.CancelFunc
}

func (p *process) newConn(pipe net.Conn, local, remote net.Addr) net.Conn {
	c := &bufferedConn{Conn: pipe, process: p, local: local, remote: remote, unsent: make(chan []byte, 256)}
	c.open, c.end = context.WithCancel(p.alive)
	context.AfterFunc(c.open, func() { _ = pipe.SetReadDeadline(time.Now()) }) // fails only if the pipe is closed
	go c.deliver()
	return c
}

func (c *bufferedConn) deliver() {
	defer c.Conn.Close()
	defer c.end()
	joinsNodes := nodeAddresses.Contains(c.process.ip) && nodeAddresses.Contains(netip.MustParseAddrPort(c.remote.String()).Addr())
	for c.open.Err() == nil || len(c.unsent) > 0 {
		select {
		case b := <-c.unsent:
			if joinsNodes {
				time.Sleep(time.Until(time.Unix(0, c.process.net.heldUntil.Load())))
			}
			if _, err := c.Conn.Write(b); err != nil {
				return
			}
		case <-c.open.Done():
		}
	}
}

func (c *bufferedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.open.Err() != nil {
		return 0, net.ErrClosed
	}
	return n, err
}

func (c *bufferedConn) Write(b []byte) (int, error) {
	if c.open.Err() != nil {
		return 0, net.ErrClosed
	}
	select {
	case c.unsent <- bytes.Clone(b):
	case <-c.open.Done():
		return 0, net.ErrClosed
	}
	if c.process.writesLeft.Add(-1) == 0 {
		c.process.kill()
	}
	return len(b), nil
}

func (c *bufferedConn) Close() error                     { c.end(); return nil }
func (c *bufferedConn) LocalAddr() net.Addr              { return c.local }
func (c *bufferedConn) RemoteAddr() net.Addr             { return c.remote }
func (c *bufferedConn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *bufferedConn) SetWriteDeadline(time.Time) error { return nil }
