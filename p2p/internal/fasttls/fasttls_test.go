package fasttls

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/sec"
	libp2ptls "github.com/libp2p/go-libp2p/p2p/security/tls"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newTransport() Transport {
	key, _, err := crypto.GenerateEd25519Key(rand.Reader)
	return Transport{Identity: must(libp2ptls.NewIdentity(must(key, err))), Self: must(peer.IDFromPrivateKey(key))}
}

type tap struct {
	net.Conn
	writes [][]byte
}

func (c *tap) Write(p []byte) (int, error) {
	c.writes = append(c.writes, bytes.Clone(p))
	return c.Conn.Write(p)
}

func connect(t *testing.T, client, server Transport, want peer.ID) (out, in sec.SecureConn, wire *tap, err error) {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	var accepting sync.WaitGroup
	var serverErr error
	accepting.Go(func() { in, serverErr = server.SecureInbound(t.Context(), must(l.Accept()), "") })
	wire = &tap{Conn: must(net.Dial("tcp", l.Addr().String()))}
	out, err = client.SecureOutbound(t.Context(), wire, want)
	accepting.Wait()
	return out, in, wire, errors.Join(err, serverErr)
}

func TestPeersLearnEachOtherAndEachFrameIsOneEncryptedWrite(t *testing.T) {
	a, b := newTransport(), newTransport()
	out, in, wire, err := connect(t, a, b, b.Self)
	if err != nil || out.RemotePeer() != b.Self || in.RemotePeer() != a.Self {
		t.Fatalf("the handshake: %v", err)
	}
	defer in.Close()
	wire.writes = nil
	frame := bytes.Repeat([]byte("a secret"), 8<<10)
	var sending sync.WaitGroup
	sending.Go(func() {
		defer out.Close()
		for range 50 {
			must(out.Write(frame))
		}
	})
	got, err := io.ReadAll(in)
	sending.Wait()
	if err != nil || !bytes.Equal(got, bytes.Repeat(frame, 50)) {
		t.Errorf("%d bytes have arrived (%v)", len(got), err)
	}
	if len(wire.writes) != 50 || bytes.Contains(wire.writes[0], frame[:8]) {
		t.Errorf("%d writes, and the first begins with %.40q", len(wire.writes), wire.writes[0])
	}
}

func TestPeerWithAnotherKeyIsRefused(t *testing.T) {
	if _, _, _, err := connect(t, newTransport(), newTransport(), newTransport().Self); !errors.As(err, new(sec.ErrPeerIDMismatch)) {
		t.Errorf("the handshake ends with %v", err)
	}
}
