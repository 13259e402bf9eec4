package ingress

import (
	"crypto/tls"
	"errors"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/wakeup"
)

var errWildcard = errors.New("a wildcard needs a valid certificate from its owner, and this ingress has none")

// SetGiven replaces the certificates that the owners of sites have brought, by host. Each needs its Leaf. Nothing is ordered
// for such a host until its certificate has expired, and never for a wildcard. The caller must not change the map.
func (c *Certificates) SetGiven(byHost map[string]*tls.Certificate) {
	if before := c.given.Swap(&byHost); before != nil && len(*before) > len(byHost) {
		wakeup.Send(c.wake)
	}
}

// findGiven returns nil unless a valid one exists. A site of its own never gets that of a wildcard, which may be another owner's.
func (c *Certificates) findGiven(name string) *tls.Certificate {
	if cert := c.givenFor(domain.WildcardOf(name)); cert != nil && !c.cfg.Allowed(name) {
		return cert
	}
	return c.givenFor(name)
}

func (c *Certificates) givenFor(host string) *tls.Certificate {
	if all := c.given.Load(); all != nil && (*all)[host] != nil && time.Now().Before((*all)[host].Leaf.NotAfter) {
		return (*all)[host]
	}
	return nil
}

func isWildcard(host string) bool { return strings.HasPrefix(host, domain.Wildcard) }
