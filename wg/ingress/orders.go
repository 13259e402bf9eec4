package ingress

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/caddyserver/certmagic"

	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/internal/wakeup"
)

// Limits and timing of certificate orders.
const (
	maxConcurrentOrders = 4
	orderTimeout        = 3 * time.Minute
	renewInterval       = time.Minute // between checks for missing and expiring certificates
	// handshakeWait is how long a client waits for a certificate that is being ordered.
	handshakeWait = 30 * time.Second
	// minOrderBackoff is the pause after a failed order. It triples with each further failure, up
	// to maxOrderBackoff. An authority allows five failures per name and hour.
	minOrderBackoff = 5 * time.Minute
	maxOrderBackoff = 24 * time.Hour
	// A name that does not resolve to this node is looked up again after a tenth of the time for which
	// it has not, within these limits. They are short, because the authority was not contacted. A
	// client or an owner that asks for the name waits only for the lower one.
	minDNSRetry, maxDNSRetry = 2 * time.Second, time.Minute
)

// Reasons why a site has no certificate, besides the authority's errors.
var (
	// ErrResolvesElsewhere means that the name resolves to other machines, or not at all.
	ErrResolvesElsewhere = errors.New("the name does not resolve to this node")
	// ErrTooManyNames means that the site's owner has reached [MaxNamesPerOwner].
	ErrTooManyNames = errors.New("its owner has obtained certificates for too many new names this week")
	// errOrderDeferred means that few new names are left this week, and no client needs this one.
	errOrderDeferred = errors.New("the certificate is ordered when a client first needs it")
)

// order tracks the attempts to obtain one name's certificate.
type order struct {
	done     chan struct{} // closed when the running attempt ends; nil: none is running
	err      error         // of the last attempt
	failures int           // consecutive failures
	next     time.Time     // earliest time of the next attempt
	began    time.Time     // of the first attempt
	ended    time.Time     // of the last attempt
}

// isPaused reports whether the next attempt must wait. asked is true if a client needs the certificate.
func (o *order) isPaused(asked bool) bool {
	if asked && errors.Is(o.err, ErrResolvesElsewhere) && time.Since(o.ended) >= minDNSRetry {
		return false
	}
	return time.Now().Before(o.next)
}

// SetSites replaces the sites, given as a map from name to owner. Their certificates are obtained and
// renewed in the background, before clients need them. The owner "" has no limit on names.
func (c *Certificates) SetSites(sites map[string]string) {
	c.mu.Lock()
	same := maps.Equal(c.wanted, sites)
	c.wanted = maps.Clone(sites)
	c.mu.Unlock()
	if !same {
		wakeup.Send(c.wake)
	}
}

// renewLoop obtains and renews the wanted certificates until c.ctx ends.
func (c *Certificates) renewLoop() {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for last := time.Now(); ; {
		select {
		case <-c.ctx.Done():
			return
		case <-c.wake:
		case <-tick.C:
			if time.Since(last) < renewInterval && !c.hasPauseEnded(last) {
				continue
			}
		}
		last = time.Now()
		c.mu.Lock()
		wanted := slices.Sorted(maps.Keys(c.wanted))
		for name, o := range c.orders {
			if _, ok := c.wanted[name]; !ok && o.done == nil && time.Now().After(o.next) {
				delete(c.orders, name)
			}
		}
		c.mu.Unlock()
		for _, name := range wanted {
			if isWildcard(name) || c.findGiven(name) != nil {
				continue
			}
			if cert := c.validCertificate(name); cert == nil || cert.NeedsRenewal(c.config) || c.isRecalled(cert.Leaf) {
				// The error of a name in backoff is already stored in its order.
				_, _ = c.startOrder(name, false)
			}
		}
	}
}

// hasPauseEnded reports whether the pause of any name has ended since a time.
func (c *Certificates) hasPauseEnded(since time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.orders {
		if o.next.After(since) && !o.isPaused(false) {
			return true
		}
	}
	return false
}

// validCertificate returns the name's certificate with the latest expiry, or nil if none is valid.
func (c *Certificates) validCertificate(name string) *certmagic.Certificate {
	var best *certmagic.Certificate
	for _, cert := range c.cache.AllMatchingCertificates(name) {
		if cert.Leaf != nil && time.Now().Before(cert.Leaf.NotAfter) && (best == nil || cert.Leaf.NotAfter.After(best.Leaf.NotAfter)) {
			best = &cert
		}
	}
	return best
}

// getCertificate implements tls.Config.GetCertificate. If the site has no certificate, the client
// waits up to handshakeWait for an order. If no order may start, the handshake fails at once.
func (c *Certificates) getCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	if slices.Equal(hello.SupportedProtos, []string{sitelink.ChallengeProtocol}) {
		return c.config.GetCertificate(hello)
	}
	name := strings.TrimSuffix(strings.ToLower(hello.ServerName), ".")
	if given := c.findGiven(name); given != nil {
		return given, nil
	}
	if !c.cfg.Allowed(name) || isWildcard(name) {
		c.refused.Add(1)
		return nil, fmt.Errorf("no site %q here", name)
	}
	if cert := c.validCertificate(name); cert != nil {
		if cert.NeedsRenewal(c.config) {
			_, _ = c.startOrder(name, true) // renew in the background
		}
		return &cert.Certificate, nil
	}
	// The server limits a handshake to Limits.Header, which is meant for stalling clients. Extend
	// the deadline, because here the server causes the wait.
	if hello.Conn != nil {
		if err := hello.Conn.SetDeadline(time.Now().Add(handshakeWait + 10*time.Second)); err != nil {
			return nil, err
		}
	}
	late := time.NewTimer(handshakeWait)
	defer late.Stop()
	for {
		done, err := c.startOrder(name, true)
		if err != nil {
			return nil, err
		}
		select {
		case <-done:
		case <-late.C:
			return nil, fmt.Errorf("the certificate of %s is still being ordered", name)
		case <-c.ctx.Done():
			return nil, c.ctx.Err()
		}
		if cert := c.validCertificate(name); cert != nil {
			return &cert.Certificate, nil
		}
		if err := c.missingError(name); !errors.Is(err, errOrderDeferred) { // a deferred order is retried for this client
			return nil, err
		}
	}
}

func (c *Certificates) missingError(name string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if o := c.orders[name]; o != nil && o.err != nil {
		return fmt.Errorf("no certificate for %s: %w (next attempt at %s)", name, o.err, o.next.Format(time.RFC3339))
	}
	return fmt.Errorf("no certificate for %s", name)
}

// startOrder starts obtaining or renewing a certificate, and returns a channel that is closed when
// the attempt ends. During a backoff it returns the last attempt's error. asked is true if a client
// needs the certificate.
func (c *Certificates) startOrder(name string, asked bool) (<-chan struct{}, error) {
	c.mu.Lock()
	o := c.orders[name]
	if o == nil {
		o = &order{began: time.Now()}
		c.orders[name] = o
	}
	if o.done != nil {
		defer c.mu.Unlock()
		return o.done, nil
	}
	if c.ctx.Err() != nil || o.isPaused(asked) {
		c.mu.Unlock()
		return nil, c.missingError(name)
	}
	done := make(chan struct{})
	o.done = done
	c.tasks.Add(1) // under mu, so Close is not waiting yet
	c.mu.Unlock()
	go func() {
		defer c.tasks.Done()
		err := c.ensureCertificate(name, asked)
		c.mu.Lock()
		defer c.mu.Unlock()
		o.done, o.err, o.ended = nil, err, time.Now()
		switch {
		case err == nil:
			o.failures, o.next = 0, time.Now().Add(c.pauseAfterSuccess(name))
		case errors.Is(err, errOrderDeferred):
			o.next = time.Time{} // a client may start an order at any time
		case errors.Is(err, ErrResolvesElsewhere):
			o.next = time.Now().Add(min(max(time.Since(o.began)/10, minDNSRetry), maxDNSRetry, c.minBackoff))
		default:
			// The jitter keeps nodes that share a name from colliding again.
			pause := c.backoffAfter(o.failures)
			o.next = time.Now().Add(pause + rand.N(pause/4+1))
			o.failures++
		}
		close(done)
	}()
	return done, nil
}

// pauseAfterSuccess ends in time for the renewal of a certificate with a short life.
func (c *Certificates) pauseAfterSuccess(name string) time.Duration {
	if cert := c.validCertificate(name); cert != nil {
		return min(c.minBackoff, max(time.Until(cert.Leaf.NotAfter)/2, time.Second))
	}
	return c.minBackoff
}

// backoffAfter returns the pause for a name with the given number of earlier failures.
func (c *Certificates) backoffAfter(fails int) time.Duration {
	pause := c.minBackoff
	for range fails {
		pause = min(3*pause, maxOrderBackoff)
	}
	return pause
}

// ensureCertificate loads the name's certificate from disk, or orders it from the authority.
func (c *Certificates) ensureCertificate(name string, asked bool) error {
	if !wakeup.Put(c.ctx, c.orderSlots, struct{}{}) {
		return c.ctx.Err()
	}
	defer func() { <-c.orderSlots }()
	ctx, cancel := context.WithTimeout(c.ctx, orderTimeout)
	defer cancel()
	old, err := c.config.CacheManagedCertificate(ctx, name)
	isRecalled := err == nil && c.isRecalled(old.Leaf)
	if err == nil && !isRecalled && !old.NeedsRenewal(c.config) && !old.Expired() {
		return nil
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	config := c.config
	if c.isProxied(ctx, name) {
		config = c.byHTTP
	}
	// A renewal skips the DNS check: the authority has validated the name before.
	request := func(ctx context.Context, name string) error { return config.RenewCertAsync(ctx, name, isRecalled) }
	if err != nil {
		request = config.ObtainCertAsync
		if err := c.checkFirstOrder(ctx, name, asked); err != nil {
			return err
		}
	}
	c.awaitOtherNodes(ctx, name)
	if err := runOneAttempt(ctx, func(ctx context.Context) error { return request(ctx, name) }); err != nil {
		return err
	}
	next, err := c.config.CacheManagedCertificate(ctx, name)
	if err != nil {
		return err
	}
	if !old.Empty() && next.Hash() != old.Hash() {
		c.cache.Remove([]string{old.Hash()})
	}
	return nil
}

// checkFirstOrder returns an error if the name's first certificate may not be ordered.
func (c *Certificates) checkFirstOrder(ctx context.Context, name string, asked bool) error {
	if c.cfg.CheckDNS != nil {
		if err := c.cfg.CheckDNS(ctx, name); err != nil {
			return err
		}
	}
	if c.acme == nil {
		return nil // the internal authority has no limits
	}
	return c.spendBudget(name, asked)
}

// attempt is stored in the context of an order, to stop certmagic's own retries. This package
// schedules the retries instead.
type attempt struct {
	cancel context.CancelFunc
	err    error
}

type attemptKey struct{}

// runOneAttempt calls f, and cancels it after certmagic's first failure.
func runOneAttempt(ctx context.Context, f func(context.Context) error) error {
	ctx, end := context.WithCancel(ctx)
	defer end()
	a := &attempt{cancel: end}
	err := f(context.WithValue(ctx, attemptKey{}, a))
	if a.err != nil {
		return a.err
	}
	return err
}

// failAttempt records err in the attempt of ctx, and cancels the attempt.
func failAttempt(ctx context.Context, err error) {
	if a, ok := ctx.Value(attemptKey{}).(*attempt); ok {
		a.err = err
		a.cancel()
	}
}

// Missing is a site without a certificate.
type Missing struct {
	Name string
	Err  error
	Next time.Time // time of the next attempt
}

// Missing returns the wanted sites that have no certificate after a failed attempt, sorted by name.
func (c *Certificates) Missing() []Missing {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []Missing
	for _, name := range slices.Sorted(maps.Keys(c.wanted)) {
		if o := c.orders[name]; o != nil && o.err != nil && !errors.Is(o.err, errOrderDeferred) && c.validCertificate(name) == nil && c.givenFor(name) == nil {
			out = append(out, Missing{name, o.err, o.next})
		}
	}
	return out
}
