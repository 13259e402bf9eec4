package meshagent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"gvisor.dev/gvisor/pkg/tcpip"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg"
)

const (
	// IdleTimeout is how long a mesh agent runs without a connection.
	IdleTimeout = 10 * time.Minute
	// requestTimeout limits the wait for a client's request, and dialTimeout the wait for a guest.
	requestTimeout = 10 * time.Second
	dialTimeout    = 30 * time.Second
	// maxConns limits the concurrent client connections.
	maxConns = 512
)

// Serve runs m and answers clients on l, which it closes. It returns nil when ctx ends, on a stop
// request, or after idle without a connection. An idle of 0 disables the timeout.
func Serve(ctx context.Context, m *Mesh, l net.Listener, idle time.Duration) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	panics.LogTo(m.cfg.Log)
	s := &server{m: m, stop: stop, since: time.Now(), connsChanged: make(chan struct{}, 1)}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.Run(ctx) })
	if idle > 0 {
		g.Go(func() error { s.stopWhenIdle(ctx, idle); return nil })
	}
	g.Go(func() error {
		<-ctx.Done()
		return l.Close()
	})
	g.Go(func() error { return s.acceptLoop(ctx, l) })
	err := g.Wait()
	s.open.Wait()
	return err
}

type server struct {
	m            *Mesh
	stop         func()
	since        time.Time
	connsChanged chan struct{} // capacity 1: the number of connections has changed
	open         sync.WaitGroup
	conns        atomic.Int64
}

func (s *server) acceptLoop(ctx context.Context, l net.Listener) error {
	for {
		c, err := l.Accept()
		if ctx.Err() != nil {
			if err == nil {
				return c.Close()
			}
			return nil
		}
		if err != nil {
			return fmt.Errorf("agent: accept: %w", err)
		}
		if !s.tryAddConn() {
			c.Close() // without a reply, form falls back to a stream
			continue
		}
		s.open.Go(func() {
			defer panics.Contain(panics.Stream, nil)
			defer s.removeConn()
			defer c.Close()
			defer context.AfterFunc(ctx, func() { c.Close() })()
			if err := s.serveConn(ctx, c); err != nil && ctx.Err() == nil {
				s.m.cfg.Log.Info("mesh: a connection has failed", "err", err)
			}
		})
	}
}

func (s *server) tryAddConn() bool {
	if s.addConns(1) <= maxConns {
		return true
	}
	s.removeConn()
	return false
}

func (s *server) removeConn() { s.addConns(-1) }

func (s *server) addConns(by int64) int {
	count := s.conns.Add(by)
	wakeup.Send(s.connsChanged)
	return int(count)
}

func (s *server) stopWhenIdle(ctx context.Context, idle time.Duration) {
	timer := time.NewTimer(idle)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.connsChanged:
			timer.Stop()
			if s.conns.Load() == 0 {
				timer.Reset(idle)
			}
		case <-timer.C:
			s.stop()
		}
	}
}

func (s *server) serveConn(ctx context.Context, c net.Conn) error {
	var r request
	if err := s.readRequest(c, &r); err != nil {
		return ignoreEOF(err)
	}
	switch {
	case r.Op == opStop:
		err := writeLine(c, reply{Version: Version})
		s.stop()
		return err
	case r.Version != Version:
		return writeLine(c, errorReply(fmt.Errorf("%w: it uses protocol version %d", ErrVersion, Version)))
	case r.Op == opStatus:
		status, err := s.buildStatus()
		if err != nil {
			return writeLine(c, errorReply(err))
		}
		return writeLine(c, reply{Version: Version, Status: &status})
	case r.Op == opReach:
		return s.serveReach(ctx, c, r)
	}
	return writeLine(c, errorReply(fmt.Errorf("unknown request %.40q", r.Op)))
}

func (s *server) readRequest(c net.Conn, r *request) error {
	if err := c.SetReadDeadline(time.Now().Add(requestTimeout)); err != nil {
		return err
	}
	if err := readLine(c, maxLine, r); err != nil {
		return err
	}
	return c.SetReadDeadline(time.Time{})
}

func ignoreEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// serveReach reaches a peer, and connects to it if the client then sends "dial".
func (s *server) serveReach(ctx context.Context, c net.Conn, r request) error {
	// The client may hang up at any time, so read its next line in the background. A "dial" that
	// arrives early is handled only after the reply.
	ctx, gone := context.WithTimeout(ctx, dialTimeout)
	defer gone()
	next := make(chan error, 1)
	var dial request
	go func() {
		defer panics.Contain(panics.Stream, func(err error) {
			gone()
			next <- err
		})
		err := readLine(c, maxLine, &dial)
		if err != nil {
			gone()
		}
		next <- err
	}()
	to, err := s.m.Reach(ctx, r.Target, r.Hasty)
	if err != nil {
		return errors.Join(writeLine(c, errorReply(err)), c.Close(), ignoreEOF(<-next))
	}
	defer to.Close()
	if err := writeLine(c, reply{Version: Version}); err != nil {
		return errors.Join(err, c.Close(), ignoreEOF(<-next))
	}
	if err := <-next; err != nil {
		return ignoreEOF(err) // the client's stream was faster than the mesh
	}
	if dial.Op != opDial || dial.Port == 0 {
		return writeLine(c, errorReply(errors.New("expected a dial request with a port")))
	}
	guest, err := to.Dial(ctx, dial.Port)
	if err != nil {
		return writeLine(c, errorReply(err))
	}
	if err := writeLine(c, reply{Version: Version}); err != nil {
		return errors.Join(err, guest.Close())
	}
	return Splice(c, guest)
}

// isRefused compares texts, because the user-space stack returns no errno.
func isRefused(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Err != nil && op.Err.Error() == (&tcpip.ErrConnectionRefused{}).String()
}

// halfCloseTimeout limits the silence on a half-closed connection, whose client may have died.
const halfCloseTimeout = 10 * time.Minute

// Splice copies both ways and forwards half-closes until both directions have ended, and then
// closes both connections. An error in one direction ends both, because the other could wait
// forever. After one direction has ended, ten minutes without data end the other. A failure to
// forward a half-close is not an error.
func Splice(a, b net.Conn) error { return spliceWithTimeout(a, b, halfCloseTimeout) }

func spliceWithTimeout(a, b net.Conn, quiet time.Duration) error {
	defer b.Close()
	defer a.Close()
	fromA, fromB := &idleTimeoutConn{Conn: a, timeout: quiet}, &idleTimeoutConn{Conn: b, timeout: quiet}
	errs := make(chan error, 1)
	go func() { errs <- copyOneWay(b, fromA, fromB) }()
	err := copyOneWay(a, fromB, fromA)
	if err != nil {
		a.Close()
		b.Close()
	}
	other := <-errs
	if err == nil {
		err = other
	}
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// copyOneWay copies until EOF, and then starts the idle timeout of the opposite direction.
func copyOneWay(to net.Conn, from, back *idleTimeoutConn) (err error) {
	defer panics.Contain(panics.Stream, func(e error) {
		err = e
		defer from.Close()
		to.Close()
	})
	if _, err := io.Copy(to, from); err != nil {
		Abort(to)
		from.Close()
		return err
	}
	if half, ok := to.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // fails only if the other side has left; no data is lost
	}
	return back.startTimeout()
}

// Abort closes a connection, with a reset if it is TCP. The other side then does not mistake
// partial data for all of it.
func Abort(c net.Conn) {
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // fails only if the connection has ended already
	}
	c.Close()
}

// idleTimeoutConn is a connection whose reads time out once startTimeout was called.
type idleTimeoutConn struct {
	net.Conn
	timeout time.Duration

	mu      sync.Mutex
	started bool
}

func (e *idleTimeoutConn) startTimeout() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.started = true
	return e.extendDeadline()
}

// extendDeadline needs mu. It ignores a closed connection, which Read reports.
func (e *idleTimeoutConn) extendDeadline() error {
	err := e.SetReadDeadline(time.Now().Add(e.timeout))
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

func (e *idleTimeoutConn) Read(b []byte) (int, error) {
	n, err := e.Conn.Read(b)
	e.mu.Lock()
	defer e.mu.Unlock()
	if err == nil && e.started {
		err = e.extendDeadline()
	}
	return n, err
}

func (s *server) buildStatus() (Status, error) {
	out := Status{
		PID: os.Getpid(), Since: s.since.UTC(), Owner: s.m.cfg.Owner, Device: s.m.cfg.Identity.Device,
		MeshKey: s.m.cfg.Key.PublicKey().String(), Address: s.m.address.String(), Connections: s.addConns(0) - 1, Peers: []PeerStatus{},
	}
	peers, err := s.m.Peers()
	if err != nil {
		out.Error = err.Error()
	}
	have, err := s.m.device.Peers()
	if err != nil {
		return out, err
	}
	silent := s.m.silentPeers(have)
	for _, p := range peers {
		ps := PeerStatus{Silent: silent[wg.Key(p.Key)], Instance: p.Instance, Name: p.Name, Slot: p.Slot, Node: p.Node, Address6: p.Address6.String()}
		if p.Address4.IsValid() {
			ps.Address = p.Address4.String()
		}
		for _, h := range have {
			if [32]byte(h.Key) != [32]byte(p.Key) {
				continue
			}
			ps.MeshKey, ps.Received, ps.Sent = h.Key.String(), h.Received, h.Sent
			at := h.Handshake.UTC()
			if !h.Handshake.IsZero() {
				ps.Handshake = &at
			}
		}
		out.Peers = append(out.Peers, ps)
	}
	slices.SortStableFunc(out.Peers, func(a, b PeerStatus) int { return a.Slot - b.Slot })
	return out, nil
}
