package ingress

import (
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

const portRetryInterval = 5 * time.Second

type openPort struct {
	close func()
	ended chan struct{}
}

// maintainPorts opens and closes plain ports to match the wanted set, until ctx ends. Accepted
// connections continue until base ends, and maintainPorts waits for them.
func (g *Ingress) maintainPorts(ctx, base context.Context) {
	open := map[Port]*openPort{}
	warned := map[Port]bool{}
	var serving sync.WaitGroup
	defer serving.Wait()
	for {
		var retry <-chan time.Time
		g.mu.Lock()
		want := maps.Clone(g.ports)
		g.mu.Unlock()
		for p, o := range open {
			if want[p] == nil {
				o.close()
				<-o.ended // before the port is opened again
				delete(open, p)
			}
		}
		for p := range want {
			if open[p] != nil {
				continue
			}
			o, err := g.openPort(base, p, &serving)
			if err != nil {
				if !warned[p] {
					g.log.Warn("cannot open a public port", "port", p.Number, "network", p.Network, "err", err)
				}
				warned[p] = true
				retry = time.After(portRetryInterval)
				continue
			}
			delete(warned, p)
			open[p] = o
		}
		g.stats.ports.Store(int64(len(open)))
		if !wakeup.WaitEither(ctx, g.wake, retry) {
			for _, o := range open {
				o.close()
			}
			return
		}
	}
}

func (g *Ingress) openPort(base context.Context, p Port, serving *sync.WaitGroup) (*openPort, error) {
	address := net.JoinHostPort(g.cfg.Host, strconv.Itoa(p.Number))
	o := &openPort{ended: make(chan struct{})}
	if p.Network == "udp" {
		pc, err := net.ListenPacket("udp", address)
		if err != nil {
			return nil, err
		}
		flows := g.newUDPProxy(pc, p)
		// Replies leave through this socket, so closing it ends the flows.
		o.close = func() { _ = pc.Close() }
		serving.Go(func() {
			defer close(o.ended)
			flows.receiveLoop(base)
		})
		return o, nil
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, err
	}
	limited := g.limiter.limitListener(l, kindTCP, g.stats)
	o.close = func() { _ = l.Close() }
	serving.Go(func() {
		defer close(o.ended)
		acceptAll(base, limited, serving, func(c net.Conn) { g.serveConn(base, c, p) })
	})
	return o, nil
}

// acceptAll serves the connections of a listener until it is closed.
func acceptAll(base context.Context, l net.Listener, serving *sync.WaitGroup, serve func(net.Conn)) {
	var pause time.Duration
	for {
		c, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // for example, out of file descriptors
			pause = min(max(2*pause, 5*time.Millisecond), time.Second)
			if !wakeup.Sleep(base, pause) {
				return
			}
			continue
		}
		pause = 0
		serving.Go(func() { serve(c) })
	}
}

func (g *Ingress) serveConn(base context.Context, client net.Conn, p Port) {
	defer panics.Contain(panics.Stream, nil)
	defer client.Close()
	dial := func(s *service) (net.Conn, func(), error) { return s.dialAnyReplica(base) }
	g.forwardConn(base, client, func() *service { return g.portService(p) }, dial, func(net.Conn) error { return nil })
}

// forwardConn joins a client with a replica of the current service. greet writes to the replica first.
func (g *Ingress) forwardConn(
	base context.Context, client net.Conn, current func() *service, dial func(*service) (net.Conn, func(), error), greet func(net.Conn) error,
) {
	s := current()
	if s == nil {
		return
	}
	began := time.Now()
	replica, release, err := dial(s)
	for err != nil && g.awaitReplica(base, s, began) {
		if s = current(); s == nil {
			break
		}
		replica, release, err = dial(s)
	}
	if err != nil {
		if base.Err() == nil {
			g.stats.countFailure(kindTCP)
		}
		g.log.Debug("connection failed", "address", client.LocalAddr(), "err", err)
		return
	}
	defer release()
	defer replica.Close()
	stop := context.AfterFunc(base, func() {
		_ = client.Close()
		_ = replica.Close()
	})
	defer stop()
	if greet(replica) == nil {
		spliceConns(client, replica, g.cfg.Limits.Silence, g.cfg.Limits.Stall)
	}
}

// spliceConns copies bytes both ways, and forwards half-closes. It returns when:
//
//   - both directions have ended, or one fails;
//   - no data has moved for silence;
//   - a write has blocked for stall.
func spliceConns(a, b net.Conn, silence, stall time.Duration) {
	var last atomic.Int64 // unix nanoseconds
	last.Store(time.Now().UnixNano())
	ends := func() time.Time { return time.Unix(0, last.Load()).Add(silence) }
	move := func(to, from net.Conn) error {
		buf := make([]byte, 32<<10)
		for {
			if err := from.SetReadDeadline(ends()); err != nil {
				return err
			}
			n, err := from.Read(buf)
			if n > 0 {
				last.Store(time.Now().UnixNano())
				if err := to.SetWriteDeadline(time.Now().Add(stall)); err != nil {
					return err
				}
				if _, err := to.Write(buf[:n]); err != nil {
					return err
				}
			}
			var timeout net.Error
			switch {
			case err == nil, errors.As(err, &timeout) && timeout.Timeout() && time.Now().Before(ends()):
			case errors.Is(err, io.EOF):
				return closeWrite(to, to)
			default:
				return err
			}
		}
	}
	var both sync.WaitGroup
	carry := func(to, from net.Conn) {
		defer panics.Contain(panics.Stream, func(error) {
			defer b.Close()
			a.Close()
		})
		if err := move(to, from); err != nil {
			// If one direction fails, end the other too.
			abortConn(a, err)
			abortConn(b, err)
		}
	}
	both.Go(func() { carry(a, b) })
	both.Go(func() { carry(b, a) })
	both.Wait()
}

// abortConn resets c, so that its peer sees the failure. After a timeout it closes c normally.
func abortConn(c net.Conn, why error) {
	var timeout net.Error
	if r, ok := c.(interface{ Reset() error }); ok && !(errors.As(why, &timeout) && timeout.Timeout()) {
		_ = r.Reset()
		return
	}
	_ = c.Close()
}

// closeWrite half-closes c if it supports that, and otherwise closes whole, which is c or wraps it.
func closeWrite(c net.Conn, whole io.Closer) error {
	if w, ok := c.(interface{ CloseWrite() error }); ok {
		return w.CloseWrite()
	}
	return whole.Close()
}
