package ingress

import (
	"context"
	"crypto/x509"
	"time"

	"github.com/caddyserver/certmagic"

	"github.com/formthefog/formation/internal/wakeup"
)

// An authority can ask for an early renewal, as before it revokes certificates (RFC 9773). certmagic would refresh
// that advice only in handshakes of its own, and never for the certificates of guests.

const (
	// adviceInterval is also the age at which the authority is first asked about a certificate. So no advice can
	// cause a flood of orders.
	adviceInterval = 6 * time.Hour
	adviceRetry    = time.Hour // after a failure
	adviceTimeout  = 30 * time.Second
)

type renewalAdvice struct {
	leaf          *x509.Certificate
	askAt, usedAt time.Time
	renewAt       time.Time // zero until the authority has answered
}

// isRecalled reports whether the authority wants a certificate replaced by now. It never waits, and makes
// refreshAdvice ask about the certificate.
func (c *Certificates) isRecalled(leaf *x509.Certificate) bool {
	if c.acme == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	a := c.advice[string(leaf.Signature)]
	if a == nil {
		a = &renewalAdvice{leaf: leaf, askAt: leaf.NotBefore.Add(adviceInterval)}
		c.advice[string(leaf.Signature)] = a
	}
	a.usedAt = time.Now()
	return !a.renewAt.IsZero() && a.usedAt.After(a.renewAt)
}

// refreshAdvice asks the questions that are due at a time.
func (c *Certificates) refreshAdvice(now time.Time) {
	for _, a := range c.listDueAdvice(now) {
		ctx, cancel := context.WithTimeout(c.ctx, adviceTimeout)
		info, err := c.acme.GetRenewalInfo(ctx, certmagic.Certificate{Leaf: a.leaf})
		cancel()
		if err != nil { // not every authority gives advice
			c.cfg.Logger.Debug("no renewal information", "domains", a.leaf.DNSNames, "err", err)
			continue
		}
		c.mu.Lock()
		a.renewAt, a.askAt = info.SelectedTime, now.Add(adviceInterval)
		c.mu.Unlock()
		wakeup.Send(c.wake)
	}
}

// listDueAdvice also forgets the certificates that are no longer in use.
func (c *Certificates) listDueAdvice(now time.Time) (due []*renewalAdvice) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, a := range c.advice { // any order: independent
		if time.Since(a.usedAt) > adviceRetry {
			delete(c.advice, key)
		} else if now.After(a.askAt) {
			due, a.askAt = append(due, a), now.Add(adviceRetry)
		}
	}
	return due
}
