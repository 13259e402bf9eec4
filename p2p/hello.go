package p2p

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	msmux "github.com/multiformats/go-multistream"

	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// The hello exchange. Each side opens one stream per connection and sends
//
//	version(1)=1 flags(1) length(2, big endian) hello(length ≤ MaxHello)
//
// It then reads the other side's verdict:
//
//	code(1): 1 admitted, 2 refused   length(2) reason(length ≤ MaxReason)
//
// A refusal may be followed by a proof, which may be empty, and then by the code of its reason:
//
//	length(2) proof(length ≤ MaxProof)   code of package codes, up to the end of the stream
//
// The transport's handshake binds the connection to both peer IDs, so a hello needs no nonce.
const (
	helloVersion = 1
	flagClient   = 1 << 0

	verdictAdmitted = 1
	verdictRefused  = 2

	// lingerTimeout is how long a refused peer has to read the reason before the connection closes.
	lingerTimeout = 2 * time.Second
)

func helloID(network string) protocol.ID { return protocol.ID(helloPrefix + network) }

const helloPrefix = "/formd/hello/1/"

func writeHello(w io.Writer, hello []byte, client bool) error {
	if len(hello) > MaxHello {
		return fmt.Errorf("hello of %d bytes: %w", len(hello), ErrTooLarge)
	}
	var flags byte
	if client {
		flags |= flagClient
	}
	b := append([]byte{helloVersion, flags}, binary.BigEndian.AppendUint16(nil, uint16(len(hello)))...)
	_, err := w.Write(append(b, hello...))
	return err
}

var errTruncatedHello = errors.New("hello is cut off")

func readHello(r io.Reader) (hello []byte, client bool, err error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, false, fmt.Errorf("%w: %w", errTruncatedHello, err)
	}
	if head[0] != helloVersion {
		return nil, false, fmt.Errorf("hello version %d is not supported", head[0])
	}
	n := int(binary.BigEndian.Uint16(head[2:]))
	if n > MaxHello {
		return nil, false, fmt.Errorf("hello of %d bytes: %w", n, ErrTooLarge)
	}
	hello = make([]byte, n)
	if _, err := io.ReadFull(r, hello); err != nil {
		return nil, false, fmt.Errorf("%w: %w", errTruncatedHello, err)
	}
	// Ignore unknown flags: later versions may define them.
	return hello, head[1]&flagClient != 0, nil
}

func writeVerdict(w io.Writer, refusal error) error {
	code, reason := byte(verdictAdmitted), ""
	if refusal != nil {
		code, reason = verdictRefused, cleanReason(refusal.Error())
	}
	b := append([]byte{code}, binary.BigEndian.AppendUint16(nil, uint16(len(reason)))...)
	b = append(b, reason...)
	if refusal != nil {
		var proof []byte
		if proven, ok := errors.AsType[*ProvenError](refusal); ok && len(proven.Proof) <= MaxProof {
			proof = proven.Proof
		}
		b = append(binary.BigEndian.AppendUint16(b, uint16(len(proof))), proof...)
		b = append(b, codes.Of(refusal)...)
	}
	_, err := w.Write(b)
	return err
}

// readProof reads the proof after the reason of a refusal. It returns nil if there is none.
func readProof(r io.Reader) ([]byte, error) {
	var head [2]byte
	if _, err := io.ReadFull(r, head[:]); errors.Is(err, io.EOF) {
		return nil, nil // no proof
	} else if err != nil {
		return nil, fmt.Errorf("read proof: %w", err)
	}
	n := int(binary.BigEndian.Uint16(head[:]))
	if n > MaxProof {
		return nil, fmt.Errorf("proof of %d bytes: %w", n, ErrTooLarge)
	}
	proof := make([]byte, n)
	if _, err := io.ReadFull(r, proof); err != nil {
		return nil, fmt.Errorf("read proof: %w", err)
	}
	return proof, nil
}

// readVerdict returns the reason of a refusal, or refused=false.
func readVerdict(r io.Reader) (reason string, refused bool, err error) {
	var head [3]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return "", false, fmt.Errorf("read verdict: %w", err)
	}
	n := int(binary.BigEndian.Uint16(head[1:]))
	if n > MaxReason {
		return "", false, fmt.Errorf("verdict's reason of %d bytes: %w", n, ErrTooLarge)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return "", false, fmt.Errorf("read verdict: %w", err)
	}
	switch head[0] {
	case verdictAdmitted:
		return "", false, nil
	case verdictRefused:
		return cleanReason(string(b)), true, nil
	}
	return "", false, fmt.Errorf("verdict %d is not known", head[0])
}

// cleanReason makes text safe for terminals and logs, and truncates it to MaxReason.
func cleanReason(s string) string {
	s = clip.Printable(strings.ToValidUTF8(s, "?"))
	if len(s) > MaxReason {
		s = strings.ToValidUTF8(s[:MaxReason], "")
	}
	return s
}

// runAdmission sends this node's hello on a new connection. It closes the connection unless both
// sides admit each other in time.
func (n *Node) runAdmission(c network.Conn) {
	pr := n.gate.addConn(c)
	if pr == nil {
		return
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(n.ctx, n.tune.hello)
	defer cancel()
	if err := n.sendHello(ctx, c, pr); err != nil && ctx.Err() == nil {
		n.gate.markFailed(c, err)
	}
	if !wakeup.Wait(ctx, pr.done) {
		n.gate.markFailed(c, &RefusedError{Peer: c.RemotePeer(), Reason: "it did not complete admission in time", Code: codes.NodeSilent})
	}
	if !n.gate.mayOpen(c) {
		n.recordStall(c, time.Since(began))
		n.closeGatedConn(c)
	} else if n.cfg.ClientOnly {
		n.tasks.run(func() { n.keepRenewing(c) })
	}
}

// sendHello sends this node's hello and reads the verdict.
func (n *Node) sendHello(ctx context.Context, c network.Conn, pr *connState) error {
	p := c.RemotePeer()
	hello, err := n.cfg.Admission.Hello(p)
	if err != nil {
		return fmt.Errorf("own hello for %s: %w", p, err)
	}
	s, err := openOn(ctx, c, helloID(n.cfg.Network))
	if err != nil {
		var no msmux.ErrNotSupported[protocol.ID]
		if !errors.As(err, &no) {
			return fmt.Errorf("say hello to %s: %w", p, err)
		}
		if c.Stat().Direction == network.DirInbound {
			// The peer may only want to learn the network's name (Discover). It can use nothing
			// else, and may stay until the deadline.
			wakeup.Wait(ctx, pr.done) // until the peer leaves
		}
		return &RefusedError{Peer: p, Reason: "it does not take part in network " + n.cfg.Network}
	}
	defer func() {
		if err := s.Close(); err != nil {
			n.log.Debug("close hello stream", "peer", p, "err", err)
		}
	}()
	stop := context.AfterFunc(ctx, func() { s.Reset() })
	defer stop()
	if err := writeHello(s, hello, n.cfg.ClientOnly); err != nil {
		return fmt.Errorf("say hello to %s: %w", p, err)
	}
	reason, refused, err := readVerdict(s)
	if err != nil {
		return fmt.Errorf("hello to %s: %w", p, err)
	}
	if refused {
		n.log.Warn("refused by peer", "peer", p, "reason", reason)
		record := func(code codes.Code) error {
			err := &RefusedError{Peer: p, Reason: reason, ByPeer: true, Code: code.Or(reason)}
			n.refusals.record(p, err)
			n.gate.recordRefusal(c, err)
			return err
		}
		err := record("") // the connection may close before the rest is read
		if code := n.readRefusalEnd(s, p); code != "" {
			err = record(code)
		}
		return err
	}
	n.refusals.record(p, nil)
	n.recordAdmission(c, false, false)
	return nil
}

// readRefusalEnd passes the proof of a peer's refusal to Config.Refused. It returns the refusal's
// code, or "".
func (n *Node) readRefusalEnd(s io.Reader, p peer.ID) codes.Code {
	proof, err := readProof(s)
	if len(proof) > 0 && n.cfg.Refused != nil {
		n.cfg.Refused(p, proof)
	}
	var code []byte
	if err == nil {
		code, err = io.ReadAll(io.LimitReader(s, codes.MaxLength+1))
	}
	if err != nil {
		n.log.Debug("cannot read the end of a refusal", "peer", p, "err", err)
		return ""
	}
	return codes.Code(code)
}

// serveHello admits or refuses the peer that opened s.
func (n *Node) serveHello(s network.Stream) {
	c := s.Conn()
	p := c.RemotePeer()
	if n.gate.addConn(c) == nil {
		s.Reset()
		return
	}
	ctx, cancel := context.WithTimeout(n.ctx, n.tune.hello)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { s.Reset() })
	defer stop()
	if !n.gate.claimHello(c) {
		n.serveRenewal(ctx, s)
		return
	}
	client, err := n.checkHello(ctx, s, c)
	if err == nil {
		// Record the admission first: the peer may open streams as soon as it reads the verdict.
		n.recordAdmission(c, true, client)
		if err := writeVerdict(s, nil); err != nil {
			n.log.Debug("send verdict", "peer", p, "err", err)
		}
		if err := s.Close(); err != nil {
			n.log.Debug("close hello stream", "peer", p, "err", err)
		}
		return
	}
	if errors.Is(err, errTruncatedHello) {
		// Do not record a refusal. The connection is closing, perhaps because the peer refused this
		// node, and that reason must be the one reported.
		n.log.Debug("no hello", "peer", p, "err", err)
		s.Reset()
		return
	}
	n.log.Info("peer not admitted", "peer", p, "addr", c.RemoteMultiaddr(), "reason", cleanReason(err.Error()))
	refused := &RefusedError{Peer: p, Reason: cleanReason(err.Error())}
	n.gate.recordRefusal(c, refused)
	n.sendRefusal(s, err)
	n.gate.markFailed(c, refused)
	n.closeGatedConn(c)
}

// checkHello reads a hello and calls Admit. On success it counts the connection as a holder.
func (n *Node) checkHello(ctx context.Context, s network.Stream, c network.Conn) (client bool, err error) {
	hello, client, err := readHello(s)
	if err != nil {
		return false, err
	}
	p := c.RemotePeer()
	if err := n.banError(p); err != nil {
		return false, err
	}
	gp := n.gate.retainPeer(p)
	defer n.gate.releasePeer(p)
	gp.admit.Lock()
	defer gp.admit.Unlock()
	session, err := n.cfg.Admission.Admit(ctx, p, bytes.Clone(hello))
	if err != nil {
		return false, err
	}
	n.gate.addHolders(p, 1)
	return client || session, nil
}

// releaseAdmission undoes checkHello after the connection has closed.
func (n *Node) releaseAdmission(p peer.ID) {
	gp := n.gate.retainPeer(p)
	defer n.gate.releasePeer(p)
	gp.admit.Lock()
	defer gp.admit.Unlock()
	if n.gate.addHolders(p, -1) == 0 {
		n.cfg.Admission.Gone(p)
	}
}

// sendRefusal sends the reason and gives the peer lingerTimeout to read it.
func (n *Node) sendRefusal(s network.Stream, reason error) {
	if err := s.SetDeadline(time.Now().Add(lingerTimeout)); err != nil {
		n.log.Debug("refuse", "err", err)
	}
	err := writeVerdict(s, reason)
	if err == nil {
		err = s.CloseWrite()
	}
	if err == nil {
		// EOF or a reset means that the peer has read the reason or left.
		_, err = io.Copy(io.Discard, io.LimitReader(s, 1))
	}
	if err != nil {
		n.log.Debug("refuse", "peer", s.Conn().RemotePeer(), "err", err)
	}
}

// recordAdmission records one direction of admission, and calls peerUp for a newly admitted peer.
func (n *Node) recordAdmission(c network.Conn, in, client bool) {
	up, live := n.gate.recordAdmission(c, in, client, time.Now())
	if !live && in {
		// The connection closed during Admit, so Disconnected will not release it.
		n.releaseAdmission(c.RemotePeer())
		return
	}
	if up {
		n.peerUp(c.RemotePeer())
	}
}

func (n *Node) closeGatedConn(c network.Conn) {
	if err := c.CloseWithError(network.ConnGated); err != nil {
		n.log.Debug("close connection", "peer", c.RemotePeer(), "err", err)
	}
}
