package main

import (
	"context"
	"crypto/ed25519"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p"
	pb "github.com/libp2p/go-libp2p-pubsub/pb"
	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"google.golang.org/protobuf/proto"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// role is the identity that an attacker presents.
type role int

const (
	asMember    role = iota
	asStranger       // no credentials
	asForger         // a member statement with a broken signature
	asImpostor       // another node's admission
	asBabbler        // a malformed hello
	asRevoked        // a revoked member's key
	asClient         // an owner's session
	asThief          // another client's session
	asElsewhere      // a session for another node
	asLate           // an expired session
	asEternal        // a session that lasts too long
	asDevice         // a session of a key that is not the owner's device
)

// isAdmitted reports whether a node should admit the role.
func (r role) isAdmitted() bool { return r == asMember || r == asClient }

// attacker is a bare libp2p host that sends the network's hello and follows no other rule.
type attacker struct {
	ticket stmt.Ticket
	net    stmt.NetworkID
	key    ed25519.PrivateKey
	owner  ed25519.PrivateKey // the owner that it acts for or colludes with
	self   stmt.Key
	hello  func(to peer.ID) ([]byte, error)
	host   host.Host
	inputs attackInputs

	began time.Time

	mu     sync.Mutex
	gossip map[peer.ID]network.Stream
	serve  map[peer.ID]func(network.Stream) // handlers for each node's requests
}

func newAttacker(t stmt.Ticket, as role, p attackInputs) (*attacker, error) {
	key := newKey()
	if as == asRevoked {
		seed, err := hex.DecodeString(p.revoked)
		if err != nil || len(seed) != ed25519.SeedSize {
			return nil, errors.New("the seed of the revoked key is not 32 bytes in hexadecimal")
		}
		key = ed25519.NewKeyFromSeed(seed)
	}
	l := &attacker{
		ticket: t, net: t.Network(), key: key, owner: newKey(), self: stmt.KeyOf(key), inputs: p,
		began: time.Now(), gossip: map[peer.ID]network.Stream{}, serve: map[peer.ID]func(network.Stream){},
	}
	l.hello = l.clientHello(as)
	if as < asClient {
		b, err := l.makeHello(as)
		if err != nil {
			return nil, err
		}
		l.hello = func(peer.ID) ([]byte, error) { return b, nil }
	}
	k, err := crypto.UnmarshalEd25519PrivateKey(key)
	if err != nil {
		return nil, err
	}
	l.host, err = libp2p.New(libp2p.Identity(k), libp2p.NoListenAddrs, libp2p.DisableMetrics(),
		libp2p.ResourceManager(&network.NullResourceManager{}))
	if err != nil {
		return nil, err
	}
	l.host.SetStreamHandler(l.protocolID("hello/1"), func(s network.Stream) {
		defer s.Close()
		var head [4]byte
		if _, err := io.ReadFull(s, head[:]); err != nil {
			return
		}
		if _, err := io.CopyN(io.Discard, s, int64(binary.BigEndian.Uint16(head[2:]))); err != nil {
			return
		}
		_, _ = s.Write([]byte{1, 0, 0}) // admit every peer; it may have left already
	})
	return l, nil
}

func (l *attacker) makeHello(as role) ([]byte, error) {
	key := l.self
	switch as {
	case asStranger:
		return stmt.EncodeHello(stmt.Hello{})
	case asBabbler:
		return []byte("\x9f\xff not a hello"), nil
	case asImpostor:
		key = stmt.KeyOf(newKey())
	}
	raw, err := l.ticket.Join(key, stmt.RoleNode, time.Now())
	if err != nil {
		return nil, err
	}
	if as == asForger {
		raw = corruptSignature(raw)
	}
	return stmt.EncodeHello(stmt.Hello{Member: raw})
}

// clientHello returns the hello for client roles: the owner's admission and a session.
func (l *attacker) clientHello(as role) func(to peer.ID) ([]byte, error) {
	return func(to peer.ID) ([]byte, error) {
		server, err := stmt.KeyOfPeerID(string(to))
		if err != nil {
			return nil, err
		}
		member, err := l.ticket.Join(stmt.KeyOf(l.owner), stmt.RoleOwner, time.Now())
		if err != nil {
			return nil, err
		}
		s, by := stmt.SessionBody{Client: l.self, Server: server, Expires: time.Now().Add(time.Hour).Unix()}, l.owner
		switch as {
		case asThief:
			s.Client = stmt.KeyOf(newKey())
		case asElsewhere:
			s.Server = stmt.KeyOf(newKey())
		case asLate:
			s.Expires = time.Now().Add(-time.Hour).Unix()
		case asEternal:
			s.Expires = time.Now().AddDate(10, 0, 0).Unix()
		case asDevice:
			s.Owner, by = stmt.KeyOf(l.owner), newKey()
		}
		session, err := stmt.SignSession(by, l.net, s)
		if err != nil {
			return nil, err
		}
		return stmt.EncodeHello(stmt.Hello{Member: member, Session: session})
	}
}

func newKey() ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(randomBytes(ed25519.SeedSize))
}

func (l *attacker) protocolID(name string) protocol.ID {
	return protocol.ID("/formd/" + name + "/" + l.net.String())
}

// joinNode connects and sends the hello. refusal is the node's reason if it refuses.
func (l *attacker) joinNode(ctx context.Context, to peer.AddrInfo) (refusal string, err error) {
	if err := l.host.Connect(ctx, to); err != nil {
		return "", fmt.Errorf("connect: %w", err)
	}
	s, err := l.host.NewStream(ctx, to.ID, l.protocolID("hello/1"))
	if err != nil {
		return "", fmt.Errorf("hello: %w", err)
	}
	defer s.Close()
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
	hello, err := l.hello(to.ID)
	if err != nil {
		return "", fmt.Errorf("hello: %w", err)
	}
	head := binary.BigEndian.AppendUint16([]byte{1, 0}, uint16(len(hello)))
	if _, err := s.Write(append(head, hello...)); err != nil {
		return "", fmt.Errorf("hello: %w", err)
	}
	var verdict [3]byte
	if _, err := io.ReadFull(s, verdict[:]); err != nil {
		return "", fmt.Errorf("verdict: %w", err)
	}
	reason := make([]byte, binary.BigEndian.Uint16(verdict[1:]))
	if _, err := io.ReadFull(s, reason); err != nil {
		return "", fmt.Errorf("verdict: %w", err)
	}
	if verdict[0] != 1 {
		return string(reason), nil
	}
	return "", nil
}

// awaitDisconnect reports whether the node closes the connection before ctx ends.
func (l *attacker) awaitDisconnect(ctx context.Context, p peer.ID) bool {
	for l.host.Network().Connectedness(p) == network.Connected {
		if !wakeup.Sleep(ctx, 20*time.Millisecond) {
			return false
		}
	}
	return true
}

func (l *attacker) openStream(ctx context.Context, p peer.ID, name string) (network.Stream, error) {
	return l.openProtocol(ctx, p, l.protocolID(name))
}

// beginStream opens a stream, and sends its first bytes.
func (l *attacker) beginStream(ctx context.Context, p peer.ID, name string, first []byte) (network.Stream, error) {
	s, err := l.openStream(ctx, p, name)
	if err == nil {
		_, err = s.Write(first)
	}
	return s, err
}

func (l *attacker) openProtocol(ctx context.Context, p peer.ID, pid protocol.ID) (network.Stream, error) {
	s, err := l.host.NewStream(network.WithNoDial(ctx, "do not reconnect"), p, pid)
	if err == nil {
		context.AfterFunc(ctx, func() { _ = s.Reset() })
	}
	return s, err
}

// publishStatements sends the statements to one node in a gossip message.
func (l *attacker) publishStatements(ctx context.Context, p peer.ID, raws ...[]byte) error {
	return l.publishRaw(ctx, p, gossipMessage(raws...))
}

// publishBatches sends count gossip messages, or fewer if one fails. It returns the statements sent.
func (l *attacker) publishBatches(ctx context.Context, p peer.ID, count int, batch func(i int) [][]byte) (sent int) {
	for i := range count {
		raws := batch(i)
		if l.publishStatements(ctx, p, raws...) != nil {
			break
		}
		sent += len(raws)
	}
	return sent
}

func gossipMessage(raws ...[]byte) []byte { return must(stmt.Marshal(map[string][][]byte{"r": raws})) }

// publishRaw sends msg to one node as a gossip message, bypassing the pubsub library.
func (l *attacker) publishRaw(ctx context.Context, p peer.ID, msg []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.gossip[p]
	if s == nil {
		var err error
		if s, err = l.openProtocol(ctx, p, "/meshsub/1.1.0"); err != nil {
			return err
		}
		l.gossip[p] = s
	}
	rpc := &pb.RPC{Publish: []*pb.Message{{Data: msg, Topic: proto.String("/formd/state/0/" + l.net.String())}}}
	raw, err := proto.Marshal(rpc)
	if err != nil {
		return err
	}
	_, err = s.Write(append(binary.AppendUvarint(nil, uint64(len(raw))), raw...))
	return err
}

// flushGossip waits until a node has read everything that was published to it.
func (l *attacker) flushGossip(ctx context.Context, p peer.ID) {
	l.mu.Lock()
	s := l.gossip[p]
	delete(l.gossip, p)
	l.mu.Unlock()
	if s == nil || s.CloseWrite() != nil {
		return
	}
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
	// The node closes its side after it has read all of ours.
	_, _ = io.Copy(io.Discard, s)
}

func (l *attacker) signStatement(s stmt.Statement) []byte { return signBy(l.key, l.net, s) }

func signBy(key ed25519.PrivateKey, net stmt.NetworkID, s stmt.Statement) []byte {
	if s.Network == (stmt.NetworkID{}) {
		s.Network = net
	}
	return must(stmt.Sign(key, s))
}

// corruptSignature flips a bit of the signature at the end of a statement.
func corruptSignature(raw []byte) []byte {
	raw = append([]byte{}, raw...)
	raw[len(raw)-1] ^= 1
	return raw
}

// must panics on an error that only a bug in this program can cause.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
