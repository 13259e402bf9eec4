package p2p

import (
	"context"
	"errors"
	"fmt"

	"github.com/libp2p/go-libp2p/core/network"

	"github.com/formthefog/formation/internal/wakeup"
)

// The session in a client's hello expires, and a connection may last longer. So a client repeats the exchange
// on each of its connections. A renewal that fails changes nothing, because the streams
// that are open must go on.

// keepRenewing sends a fresh hello at intervals, until the connection has closed.
func (n *Node) keepRenewing(c network.Conn) {
	for wakeup.Sleep(n.ctx, n.tune.renewal) && !c.IsClosed() {
		if err := n.renewHello(c); err != nil {
			n.log.Debug("cannot renew the hello", "peer", c.RemotePeer(), "err", err)
		}
	}
}

func (n *Node) renewHello(c network.Conn) error {
	hello, err := n.cfg.Admission.Hello(c.RemotePeer())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.tune.hello)
	defer cancel()
	s, err := openOn(ctx, c, helloID(n.cfg.Network))
	if err != nil {
		return err
	}
	defer s.Reset()
	defer context.AfterFunc(ctx, func() { s.Reset() })()
	if err := writeHello(s, hello, true); err != nil {
		return err
	}
	reason, refused, err := readVerdict(s)
	if refused {
		return fmt.Errorf("it was refused: %s", reason)
	}
	return err
}

// serveRenewal answers a further hello on a connection. Only an admitted client may send one.
func (n *Node) serveRenewal(ctx context.Context, s network.Stream) {
	c := s.Conn()
	if !n.gate.mayOpen(c) || !n.gate.isClient(c.RemotePeer()) {
		s.Reset()
		return
	}
	if _, err := n.checkHello(ctx, s, c); err != nil {
		n.sendRefusal(s, err)
		s.Reset()
		return
	}
	n.releaseAdmission(c.RemotePeer()) // the first hello has counted this connection
	if err := errors.Join(writeVerdict(s, nil), s.Close()); err != nil {
		n.log.Debug("send verdict", "peer", c.RemotePeer(), "err", err)
	}
}
