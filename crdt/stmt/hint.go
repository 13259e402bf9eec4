package stmt

import (
	"crypto/ed25519"
	"fmt"
)

// MaxHint is the largest raw hint in bytes.
const MaxHint = 512

// HintBody is the body of a [KindHint] statement. Its author, a node, suspects Peer in the
// incarnation (Epoch, Count): Peer's boot epoch and its number of refutations. With Alive, the
// author is Peer and refutes a suspicion. One author's hints are ordered by the statement's (Epoch,
// Seq). Hints travel by gossip; they are not stored and decide nothing.
type HintBody struct {
	Peer  Key    `cbor:"peer"`
	Alive bool   `cbor:"alive,omitempty"`
	Epoch uint64 `cbor:"epoch,omitempty"`
	Count uint64 `cbor:"count,omitempty"`
}

// SignHint signs h with the node's key.
func SignHint(node ed25519.PrivateKey, net NetworkID, h HintBody, epoch, seq uint64) ([]byte, error) {
	return SignBody(node, Statement{Kind: KindHint, Network: net, Epoch: epoch, Seq: seq}, h)
}

// PeekHint decodes a hint without checking its signature; use it as [Peek]. Errors
// wrap those of Peek, or ErrShape.
func PeekHint(raw []byte, net NetworkID) (*Statement, HintBody, error) {
	var h HintBody
	if len(raw) > MaxHint {
		return nil, h, fmt.Errorf("%w: hint of %d bytes, at most %d", ErrTooLarge, len(raw), MaxHint)
	}
	s, err := Peek(raw, net)
	if err != nil {
		return nil, h, err
	}
	if s.Kind != KindHint || len(s.Deps) > 0 || s.Via != nil {
		return nil, h, fmt.Errorf("%w: a %s statement is not a hint", ErrShape, s.Kind)
	}
	if err := Unmarshal(s.Body, &h); err != nil {
		return nil, h, err
	}
	if h.Peer.IsZero() || h.Alive != (h.Peer == s.Author) {
		return nil, h, fmt.Errorf("%w: a hint must suspect another node or say that its author is alive", ErrShape)
	}
	return s, h, nil
}
