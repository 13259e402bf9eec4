package publicsites

import (
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg/ingress"
)

// Ended is closed when Run has returned.
func (s *Server) Ended() <-chan struct{} { return s.ended }

// Stats returns the counters for metrics. certificates is nil without HTTPS.
func (s *Server) Stats() (_ ingress.Stats, certificates *ingress.CertStats) {
	if s.certificates != nil {
		certificates = new(s.certificates.Stats(s.proxy.Sites()))
	}
	return s.proxy.Stats(), certificates
}

// Checks returns doctor's checks. It is empty unless the node serves HTTPS.
func (s *Server) Checks() []api.Check {
	if s.certificates == nil || wakeup.IsClosed(s.ended) {
		return nil
	}
	return []api.Check{s.certificatesCheck()}
}

// certificatesCheck reports which sites have no certificate, and why.
func (s *Server) certificatesCheck() api.Check {
	sites := s.proxy.Sites()
	counts := s.certificates.Stats(sites)
	c := api.Check{Name: "certificates", State: "ok", Detail: fmt.Sprintf("%d of %d sites have a certificate", counts.Held, len(sites))}
	if counts.Elsewhere > 0 {
		c.Detail += fmt.Sprintf("; names that do not resolve to this node: %d", counts.Elsewhere)
	}
	for _, m := range s.certificates.Missing() {
		if errors.Is(m.Err, ingress.ErrResolvesElsewhere) {
			// The operator's domains should resolve; the network's zone need not.
			if c.State == "ok" && counts.Held == 0 && s.challenges.names.isInOperatorDomain(m.Name) {
				c.State = "warn"
				c.Detail += fmt.Sprintf("; %s: %v", m.Name, m.Err)
				c.Fix = "point the names under --ingress-domain to this node, or give the address that they resolve to with --ingress-address"
			}
			continue
		}
		c.State = "warn"
		c.Detail += fmt.Sprintf("; %s: %v, next attempt at %s", m.Name, m.Err, m.Next.Format(time.TimeOnly))
		c.Fix = "make sure that the ports of --ingress-http and --ingress-https are reachable from outside; the log lists each failure"
		if errors.Is(m.Err, ingress.ErrTooManyNames) {
			c.Fix = "wait; or, if you are the site's owner, add your key with --operator"
		}
		break // the other sites are only counted
	}
	if counts.Missing > 1 {
		c.Detail += fmt.Sprintf("; and %d more", counts.Missing-1)
	}
	return c
}
