// Package sitegate asks for a site's password on the replica's host. Every connection to a public TCP port
// passes it, whichever ingress, name or port number the visitor used.
//
// Guarantees:
//   - If a password is required, the app receives only requests that have it, and never the password.
//   - A password is neither asked for nor checked over plain HTTP, unless the request's domain allows that.
//   - If a password is required and its value is missing or unreadable, every request gets 503.
//   - Once the [Rule] for a port has changed, no byte reaches the app over an earlier connection.
//   - Wrong passwords are limited per client and per instance, and the node computes one hash at a time.
//   - The bytes of a port without a password pass unchanged.
//
// Not guaranteed: that a new visitor gets in while others use up the instance's guesses, and that a visitor of a plain
// port is honest. One that claims to use HTTPS there exposes only the password that it sends.
package sitegate

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/internal/panics/httppanics"
	"github.com/formthefog/formation/internal/sitelink"
)

// Rule is what the owner has signed for an instance.
type Rule struct {
	Deleted  bool // the instance gets no new connections, and keeps its open ones
	Required bool
	Sleeps   bool   // a connection to the guest would wake it
	Value    []byte // of sitepass.SecretName; nil if this node lacks it
	// SitePorts are those that names lead to. They need the password even if the value excepts them.
	SitePorts []int
	Domains   []string // as in the spec
}

// Dial connects to a port of a guest.
type Dial func(ctx context.Context) (net.Conn, error)

// Gate is safe for concurrent use. Use New and Run.
type Gate struct {
	ruleOf  func(instance string) Rule
	log     *slog.Logger
	locked  *sitelink.Queue
	hashing chan struct{} // has a token while a hash is computed

	mu    sync.Mutex
	locks map[string]*lock // by instance
	conns map[*conn]struct{}
}

// New returns a Gate. ruleOf is called for each write to a guest, so it must be fast.
func New(ruleOf func(instance string) Rule, log *slog.Logger) *Gate {
	return &Gate{ruleOf: ruleOf, log: log, locked: sitelink.NewQueue(&net.UnixAddr{Name: "sitegate"}), hashing: make(chan struct{}, 1),
		locks: map[string]*lock{}, conns: map[*conn]struct{}{}}
}

// Run answers the requests for sites with a password until ctx ends, and then returns nil.
func (g *Gate) Run(ctx context.Context) error {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	s := &http.Server{
		Handler: httppanics.Contain(http.HandlerFunc(serveRequest), func(w http.ResponseWriter, err error) {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}),
		// An ingress has shorter limits, so it closes first.
		Protocols: &protocols, ReadHeaderTimeout: time.Minute, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		BaseContext: func(net.Listener) context.Context { return ctx },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, linkKey{}, c) },
		ErrorLog:    slog.NewLogLogger(g.log.Handler(), slog.LevelDebug),
	}
	defer context.AfterFunc(ctx, func() { _ = s.Close() })() // Serve reports the end
	err := s.Serve(g.locked)
	if ctx.Err() == nil {
		return err
	}
	return nil
}

var (
	errDeleted = errors.New("the instance is deleted")
	errChanged = errors.New("the site's password has changed")
)

// Connect returns a connection to a TCP port of an instance's guest. It fails if dial does.
func (g *Gate) Connect(ctx context.Context, instance string, port int, dial Dial) (net.Conn, error) {
	c := &conn{gate: g, instance: instance, port: port}
	if rule := g.ruleOf(instance); rule.Sleeps && !rule.Deleted { // only a visitor with the password may wake it
		c.lock = g.lockOf(instance, port, rule)
	}
	if c.lock == nil {
		inner, err := dial(ctx)
		if err != nil {
			return nil, err
		}
		rule := g.ruleOf(instance)
		if rule.Deleted {
			return nil, errors.Join(errDeleted, inner.Close())
		}
		if c.Conn, c.lock = inner, g.lockOf(instance, port, rule); c.lock != nil {
			_ = inner.Close() // it has shown that the guest answers; the app might close it before a request passes
		}
	}
	if c.lock != nil {
		near, far := net.Pipe()
		c.Conn = near
		g.locked.Push(newLink(far, c.lock, func() Rule { return g.ruleOf(instance) }, dial, g.log))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.conns[c] = struct{}{}
	return c, nil
}

// lockOf returns nil for a port that needs no password. It returns the same lock until the value changes.
func (g *Gate) lockOf(instance string, port int, rule Rule) *lock {
	if !rule.Required {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	l := g.locks[instance]
	if l == nil || !bytes.Equal(l.value, rule.Value) {
		l = newLock(rule.Value, g.hashing)
		if v, err := sitepass.Parse(rule.Value); err == nil {
			l.verifier = &v
		}
		g.locks[instance] = l
	}
	if l.verifier != nil && !slices.Contains(rule.SitePorts, port) && slices.Contains(l.verifier.Except, port) {
		return nil
	}
	return l
}

// Review closes the connections whose rule has changed. Call it whenever rules may have changed.
func (g *Gate) Review() {
	g.mu.Lock()
	conns, instances := slices.Collect(maps.Keys(g.conns)), slices.Collect(maps.Keys(g.locks))
	g.mu.Unlock()
	for _, c := range conns {
		if c.isOutdated() {
			_ = c.Close() // its user sees the error
		}
	}
	for _, id := range instances {
		if !g.ruleOf(id).Required {
			g.mu.Lock()
			delete(g.locks, id)
			g.mu.Unlock()
		}
	}
}

// conn is a connection that lasts only as long as the rule under which it was made.
type conn struct {
	net.Conn
	gate     *Gate
	instance string
	port     int
	lock     *lock // nil: Conn leads straight to the guest
}

func (c *conn) isOutdated() bool {
	rule := c.gate.ruleOf(c.instance)
	return !rule.Deleted && c.gate.lockOf(c.instance, c.port, rule) != c.lock
}

func (c *conn) Write(p []byte) (int, error) {
	if c.isOutdated() {
		return 0, errors.Join(errChanged, c.Close())
	}
	return c.Conn.Write(p)
}

func (c *conn) Close() error {
	c.gate.mu.Lock()
	delete(c.gate.conns, c)
	c.gate.mu.Unlock()
	return c.Conn.Close()
}

// CloseWrite closes both directions of a connection that cannot close one.
func (c *conn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Close()
}
