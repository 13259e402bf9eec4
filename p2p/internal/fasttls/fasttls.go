// Package fasttls secures a TCP connection with libp2p's TLS handshake, under a protocol ID of its own.
//
// A peer that offers this ID has a certificate without dates, so clocks do not matter. libp2p's Identity makes and
// verifies the certificates; its own transport would not accept such an Identity. Each write takes one system call.
package fasttls

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"

	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/libp2p/go-libp2p/core/sec"
	libp2ptls "github.com/libp2p/go-libp2p/p2p/security/tls"
)

// ID names the protocol.
const ID = "/formd/tls/1"

// batch holds the largest frame of the multiplexer, with the headers of its TLS records.
const batch = 65 << 10

// Transport implements sec.SecureTransport.
type Transport struct {
	Identity *libp2ptls.Identity
	Self     peer.ID
	Muxer    protocol.ID // both ends use it without negotiation
}

// ID returns the constant.
func (Transport) ID() protocol.ID { return ID }

// SecureInbound accepts any peer if want is empty.
func (t Transport) SecureInbound(ctx context.Context, raw net.Conn, want peer.ID) (sec.SecureConn, error) {
	return t.secure(ctx, raw, want, tls.Server)
}

// SecureOutbound fails unless the other end has the key of want.
func (t Transport) SecureOutbound(ctx context.Context, raw net.Conn, want peer.ID) (sec.SecureConn, error) {
	return t.secure(ctx, raw, want, tls.Client)
}

func (t Transport) secure(ctx context.Context, raw net.Conn, want peer.ID, side func(net.Conn, *tls.Config) *tls.Conn) (sec.SecureConn, error) {
	config, verified := t.Identity.ConfigForPeer(want)
	config.DynamicRecordSizingDisabled = true
	c := &conn{transport: t, below: &batchedConn{Conn: raw, in: raw}}
	encrypted := side(c.below, config)
	err := encrypted.HandshakeContext(ctx)
	if err == nil && len(verified) == 0 {
		err = errors.New("the peer has shown no key")
	}
	if err == nil {
		c.Conn, c.key = encrypted, <-verified
		c.remote, err = peer.IDFromPublicKey(c.key)
	}
	if err != nil {
		raw.Close()
		return nil, err
	}
	return c, nil
}

type conn struct {
	net.Conn
	below     *batchedConn
	transport Transport
	remote    peer.ID
	key       crypto.PubKey
	writing   sync.Mutex
}

func (c *conn) LocalPeer() peer.ID             { return c.transport.Self }
func (c *conn) RemotePeer() peer.ID            { return c.remote }
func (c *conn) RemotePublicKey() crypto.PubKey { return c.key }

func (c *conn) ConnState() network.ConnectionState {
	return network.ConnectionState{StreamMultiplexer: c.transport.Muxer, UsedEarlyMuxerNegotiation: true}
}

// Close sends no closing record, which could wait for a dead peer. The multiplexer notices a stream that is cut short.
func (c *conn) Close() error { return c.below.Close() }

func (c *conn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	c.below.beginBatch()
	n, err := c.Conn.Write(p)
	if err := cmp.Or(err, c.below.endBatch()); err != nil {
		c.below.Close() // a part of a record may be missing
		return 0, err
	}
	return n, nil
}

var writers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, batch) }}

// batchedConn joins the system calls for TLS records, which have at most 16 KiB. A quiet connection has no buffers.
type batchedConn struct {
	net.Conn
	in io.Reader

	mu  sync.Mutex    // TLS may also write while it reads
	out *bufio.Writer // nil outside a batch
}

func (c *batchedConn) Read(p []byte) (int, error) {
	const wholeRecord = 16 << 10
	n, err := c.in.Read(p)
	if _, isBuffered := c.in.(*bufio.Reader); n >= wholeRecord && !isBuffered {
		c.in = bufio.NewReaderSize(c.Conn, 2*batch)
	}
	return n, err
}

func (c *batchedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.out == nil {
		return c.Conn.Write(p)
	}
	return c.out.Write(p)
}

func (c *batchedConn) beginBatch() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.out = writers.Get().(*bufio.Writer)
	c.out.Reset(c.Conn)
}

func (c *batchedConn) endBatch() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.out.Flush()
	c.out.Reset(nil)
	writers.Put(c.out)
	c.out = nil
	return err
}
