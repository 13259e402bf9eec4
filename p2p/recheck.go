package p2p

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/p2p/protocol/ping"
)

// Recheck must be called after the host has slept, because peers may have dropped its connections,
// or its address may have changed, without notice. It returns at once. In the background it closes
// connections that do not answer a ping within seconds, and redials all disconnected peers without
// back-off.
func (n *Node) Recheck() {
	n.redial.updateBook(func(b *addressBook, now time.Time) { b.resetBackoff(now) })
	for _, c := range n.inner.Network().Conns() {
		n.tasks.run(func() { n.closeIfDead(c) })
	}
}

func (n *Node) closeIfDead(c network.Conn) {
	ctx, cancel := context.WithTimeout(n.ctx, n.tune.pingTimeout)
	defer cancel()
	_, err := pingConn(ctx, c, 1)
	if err == nil || n.ctx.Err() != nil {
		return
	}
	n.log.Info("connection is dead", "peer", c.RemotePeer(), "err", err)
	_ = c.Close() // the connection is dead either way
	n.redial.updateBook(func(b *addressBook, now time.Time) { b.resetBackoff(now) })
}

// pingConn pings a connection n times and returns the shortest round-trip time.
func pingConn(ctx context.Context, c network.Conn, n int) (least time.Duration, err error) {
	s, err := openOn(ctx, c, ping.ID)
	if err != nil {
		return 0, err
	}
	defer s.Reset()
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
	for i := range n {
		var sent, got [ping.PingSize]byte
		_, _ = rand.Read(sent[:]) // never fails
		began := time.Now()
		if _, err := s.Write(sent[:]); err != nil {
			return 0, fmt.Errorf("ping: %w", err)
		}
		if _, err := io.ReadFull(s, got[:]); err != nil {
			return 0, fmt.Errorf("ping: %w", err)
		}
		if !bytes.Equal(sent[:], got[:]) {
			return 0, errors.New("ping: the reply differs from the request")
		}
		if took := time.Since(began); i == 0 || took < least {
			least = took
		}
	}
	return least, nil
}
