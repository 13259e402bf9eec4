package publicports

import (
	"fmt"
	"net"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// dialInSlot reserves one of this node's connections for a visitor. other is the node at the other end, or this
// one. It has a share too, so that one ingress cannot shut a site for the others.
func (p *Ports) dialInSlot(req api.PublicRequest, other peer.ID, dial func() (net.Conn, error)) (net.Conn, error) {
	spec, _ := p.cfg.View().Instance(req.Instance) // the host refuses an unknown one
	refuse := func(limit string) error {
		p.cfg.OnLimit(req.Instance, limit)
		return api.Problemf(api.ExitUnreachable, "the visitors of %s have reached %s", spec.Name, limit)
	}
	if p.cfg.IsCrowded(p.slots.Taken(spec.ID + string(other))) { // a quiet site keeps its visitors
		return nil, refuse("what the node's free memory allows")
	}
	release, ok := p.slots.Take(spec.ID+string(other), spec.ID, spec.Owner.String(), string(other))
	if !ok {
		return nil, refuse(fmt.Sprintf("their share of the node's %d connections to guests", p.cfg.Visitors))
	}
	c, err := dial()
	if err != nil {
		release()
		return nil, err
	}
	return slotConn{c, release}, nil
}

// slotConn releases its slot when it ends.
type slotConn struct {
	net.Conn
	release func()
}

func (c slotConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}

// CloseWrite closes all of a connection that has no halves.
func (c slotConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return c.Close()
}
