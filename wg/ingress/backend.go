package ingress

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

type backendKey struct {
	replica, network string
	port             int
}

// backend is one port of a replica, with its health and its open connections.
type backend struct {
	backendKey
	name     string // unique host name in the URLs passed to a transport
	dialer   Dialer
	run      int64         // Replica.Run
	dialling chan struct{} // a value for each connection that is being opened

	mu            sync.Mutex
	conns         map[*backendConn]struct{}
	inUse         int       // requests and connections in progress
	failures      int       // consecutive failures
	failingSince  time.Time // the first of those
	retryAt       time.Time // time of the next probe; zero: healthy
	retired       bool      // the replica is gone or no longer listed
	closing       bool      // connections are closed and new ones refused
	drainTimedOut bool      // the drain timeout has expired
	timer         *time.Timer
	drained       func()

	// These are by the name of a site that is passed through.
	guests    map[string]*guestInfo
	certified map[string]time.Time // when the ingress last saw to its certificate
}

func newBackend(k backendKey, name string, d Dialer) *backend {
	return &backend{backendKey: k, name: name, dialer: d, dialling: make(chan struct{}, maxDialling),
		conns: map[*backendConn]struct{}{}, guests: map[string]*guestInfo{}, certified: map[string]time.Time{}}
}

// errBackendClosed means that the replica is gone or its drain timeout has expired.
var errBackendClosed = errors.New("the replica is gone")

// dialError is a failure to connect, so the replica has received nothing.
type dialError struct{ err error }

func (e *dialError) Error() string { return "open a connection to the replica: " + e.err.Error() }
func (e *dialError) Unwrap() error { return e.err }

const (
	dialTimeout = 10 * time.Second
	// maxDialling lets a crowd wait here. On its way to the replica, it would overflow the queues of new connections.
	maxDialling = 256
)

// dial opens a connection that closes with the backend. Every error is a *dialError.
func (b *backend) dial(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	if !wakeup.Put(ctx, b.dialling, struct{}{}) {
		return nil, &dialError{ctx.Err()}
	}
	defer func() { <-b.dialling }()
	raw, err := b.dialer.Dial(ctx, b.replica, b.network, b.port)
	if err != nil {
		return nil, &dialError{err}
	}
	c := &backendConn{Conn: raw, backend: b}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closing {
		return nil, &dialError{errors.Join(errBackendClosed, raw.Close())}
	}
	b.conns[c] = struct{}{}
	return c, nil
}

// backendConn is a connection to a replica that its backend can close.
type backendConn struct {
	net.Conn
	backend *backend
}

func (c *backendConn) Close() error {
	c.backend.mu.Lock()
	delete(c.backend.conns, c)
	c.backend.mu.Unlock()
	return c.Conn.Close()
}

func (c *backendConn) CloseWrite() error { return closeWrite(c.Conn, c) }

// acquire counts one use of the backend, until release is called.
func (b *backend) acquire() {
	b.mu.Lock()
	b.inUse++
	b.mu.Unlock()
}

func (b *backend) release() {
	b.mu.Lock()
	b.inUse--
	idle := b.retired && b.inUse == 0
	b.mu.Unlock()
	if idle {
		b.closeAll()
	}
}

// startDrain closes the backend when it is idle or the time has passed, and then calls done.
func (b *backend) startDrain(within time.Duration, done func()) {
	b.mu.Lock()
	if b.timer == nil {
		b.timer = time.AfterFunc(within, func() {
			b.mu.Lock()
			b.drainTimedOut = true
			b.mu.Unlock()
			b.closeAll()
		})
	}
	b.mu.Unlock()
	b.retire(done)
}

// retire closes the backend when it is idle, and then calls done.
func (b *backend) retire(done func()) {
	b.mu.Lock()
	b.retired, b.drained = true, done
	idle := b.inUse == 0
	b.mu.Unlock()
	if idle {
		go b.closeAll() // the caller may hold a lock that done needs
	}
}

func (b *backend) closeAll() {
	b.mu.Lock()
	b.retired, b.closing = true, true
	if b.timer != nil {
		b.timer.Stop()
	}
	all, done := b.conns, b.drained
	b.conns, b.drained = map[*backendConn]struct{}{}, nil
	b.mu.Unlock()
	for c := range all {
		// The connection's user sees the error.
		_ = c.Conn.Close()
	}
	if done != nil {
		done()
	}
}

// Limits of the backoff for a failing replica.
const (
	minBackoff = time.Second
	maxBackoff = 30 * time.Second
)

// markFailed makes pickBackend avoid the replica until it accepts a connection again.
func (b *backend) markFailed() {
	b.mu.Lock()
	defer b.mu.Unlock()
	pause := min(minBackoff<<min(b.failures, 6), maxBackoff)
	if b.failures++; b.failures == 1 {
		b.failingSince = time.Now()
	}
	b.retryAt = time.Now().Add(pause)
}

func (b *backend) markHealthy() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.failures, b.failingSince, b.retryAt = 0, time.Time{}, time.Time{}
}

// isProbeDue reports whether the backoff of a failed replica has expired.
func (b *backend) isProbeDue(now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return !b.retired && !b.retryAt.IsZero() && now.After(b.retryAt)
}

func (b *backend) currentLoad() (inUse int, failing, retired bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.inUse, !b.retryAt.IsZero(), b.retired
}

func (b *backend) hasDrainTimedOut() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.drainTimedOut
}

// service contains the backends of one Service.
type service struct {
	backends []*backend
	sticky   bool
	owner    string
	instance string
	tags     map[string]*backend // by Replica.Tag

	redirect    string
	preferHTTPS bool

	changing   bool            // Service.Changing
	sleeps     bool            // Service.Sleeps
	emptySince time.Time       // when it lost its last backend; zero: it has one, or never had
	replaced   <-chan struct{} // closed when this value is outdated
}

// pickBackend returns a backend that has not been tried, or nil. It prefers the healthy backend
// with the given tag, then any healthy backend, then the least busy.
func (s *service) pickBackend(tried map[*backend]bool, tag string) *backend {
	if b := s.tags[tag]; b != nil && !tried[b] {
		if _, failing, retired := b.currentLoad(); !failing && !retired {
			return b
		}
	}
	var best *backend
	var bestInUse, same int
	var bestFailing bool
	for _, b := range s.backends {
		inUse, failing, retired := b.currentLoad()
		if tried[b] || retired {
			continue
		}
		switch {
		case best == nil, bestFailing && !failing, bestFailing == failing && inUse < bestInUse:
			best, bestInUse, bestFailing, same = b, inUse, failing, 1
		case bestFailing == failing && inUse == bestInUse:
			// Choose uniformly among equally good backends.
			if same++; rand.IntN(same) == 0 {
				best = b
			}
		}
	}
	return best
}

// maxAttempts limits the replicas that are tried for one request or connection.
const maxAttempts = 3

// dialAnyReplica connects to one of the replicas. Its backend is in use until release is called.
func (s *service) dialAnyReplica(ctx context.Context) (c net.Conn, release func(), err error) {
	return s.dialReplica(ctx, map[*backend]bool{}, "")
}

// dialReplica is dialAnyReplica with the arguments of pickBackend.
func (s *service) dialReplica(ctx context.Context, tried map[*backend]bool, tag string) (c net.Conn, release func(), err error) {
	err = errNoReplica
	for range maxAttempts {
		b := s.pickBackend(tried, tag)
		if b == nil {
			break
		}
		tried[b] = true
		b.acquire()
		if c, err = b.dial(ctx); err == nil {
			b.markHealthy()
			return c, b.release, nil
		}
		b.release()
		if ctx.Err() != nil {
			break
		}
		b.markFailed()
	}
	return nil, nil, err
}

var errNoReplica = errors.New("no replica is available")

// probeInterval is the interval at which failed replicas are checked for an expired backoff.
const probeInterval = 250 * time.Millisecond

// probeFailedBackends tests whether failed replicas accept connections again, until ctx ends.
func (g *Ingress) probeFailedBackends(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	slots := make(chan struct{}, 16)
	asking := sync.Map{}
	for range wakeup.Every(ctx, probeInterval) {
		for _, b := range g.allBackends() {
			if !b.isProbeDue(time.Now()) {
				continue
			}
			if _, busy := asking.LoadOrStore(b, true); busy {
				continue
			}
			running.Go(func() {
				defer panics.Contain(panics.HTTP, nil)
				defer asking.Delete(b)
				if !wakeup.Put(ctx, slots, struct{}{}) {
					return
				}
				defer func() { <-slots }()
				b.probeOnce(ctx)
			})
		}
	}
}

func (g *Ingress) allBackends() []*backend {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Values(g.backends))
}

func (b *backend) probeOnce(ctx context.Context) {
	c, err := b.dial(ctx)
	switch {
	case err == nil:
		b.markHealthy()
		// The connection was only a probe.
		_ = c.Close()
	case ctx.Err() == nil:
		b.markFailed()
	}
}

// StickyCookie is the name of the cookie that keeps a client on its replica. Its value is a
// [Replica.Tag]; an unknown tag is ignored.
const StickyCookie = "formation-replica"

func stickyTag(r *http.Request) string {
	c, err := r.Cookie(StickyCookie)
	if err != nil {
		return ""
	}
	return c.Value
}

// setStickyCookie sets the cookie to b's tag, unless the client already sent that tag.
func (s *service) setStickyCookie(res *http.Response, b *backend, tag string) {
	if !s.sticky || s.tags[tag] == b {
		return
	}
	for mine, of := range s.tags { // any order: a backend has one tag
		if of == b {
			c := http.Cookie{Name: StickyCookie, Value: mine, Path: "/", HttpOnly: true}
			if res.Request.Header.Get("X-Forwarded-Proto") == "https" {
				// Send the cookie on cross-site requests too, as the app's own cookies may be.
				c.Secure, c.SameSite = true, http.SameSiteNoneMode
			}
			res.Header.Add("Set-Cookie", c.String())
			return
		}
	}
}
