package carrier

import (
	"net/netip"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/wakeup"
)

// FindDirectPath starts looking for a direct path to a host, as sending a datagram would. It does not block:
// call it repeatedly until proved is true. The host need not be listed in [Carrier.SetHosts].
func (c *Carrier) FindDirectPath(id peer.ID) (at netip.AddrPort, proved bool) {
	h := c.ensureSession(id)
	if h == nil {
		return netip.AddrPort{}, false
	}
	h.markUsed(c.cfg.Now())
	wakeup.Send(c.wake)
	r := h.route.Load()
	return r.direct, r.direct.IsValid() && !r.stream
}
