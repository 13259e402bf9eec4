package stmt

import (
	"crypto/ed25519"
	"fmt"
	"time"
)

// MaxSession is the longest lifetime of a session statement.
const MaxSession = 24 * time.Hour

// SessionBody is the body of a [KindSession] statement. It authenticates its author, an owner or a
// device, on the connection between Client and Server until Expires. It is useless on other
// connections, so it need not be secret.
type SessionBody struct {
	Client  Key    `cbor:"client"` // the client's connection identity, usually ephemeral
	Server  Key    `cbor:"server"`
	Scope   string `cbor:"scope,omitempty"` // "" = everything the owner may do
	Expires int64  `cbor:"expires"`         // Unix seconds
	// Owner is the owner that a device acts for. It is zero if the author is the owner.
	Owner Key `cbor:"owner,omitzero"`
}

// SignSession signs s with the owner's key, or with a device's when s names the
// owner.
func SignSession(key ed25519.PrivateKey, net NetworkID, s SessionBody) ([]byte, error) {
	if len(key) == ed25519.PrivateKeySize && s.Owner == KeyOf(key) {
		s.Owner = Key{}
	}
	return SignBody(key, Statement{Kind: KindSession, Network: net}, s)
}

// CheckSession verifies a session on the connection between client and server, and returns its
// author and the owner that it acts for. If they differ, the caller must check that the author is a
// device of the owner. A session must expire within [MaxSession], plus an hour for clock skew.
// Errors wrap those of [Verify], ErrAuthority or ErrExpired.
func CheckSession(raw []byte, net NetworkID, client, server Key, now time.Time) (author, owner Key, s SessionBody, err error) {
	no := func(err error) (Key, Key, SessionBody, error) { return Key{}, Key{}, SessionBody{}, err }
	v, err := Verify(raw, net)
	if err != nil {
		return no(err)
	}
	if v.Kind != KindSession {
		return no(fmt.Errorf("%w: a %s statement is not a session", ErrShape, v.Kind))
	}
	if err := Unmarshal(v.Body, &s); err != nil {
		return no(err)
	}
	if s.Client != client || s.Server != server {
		return no(fmt.Errorf("%w: session of another connection", ErrAuthority))
	}
	left := time.Unix(s.Expires, 0).Sub(now)
	if left <= 0 {
		return no(fmt.Errorf("%w: session ended %s ago; the node's clock shows %s", ErrExpired, -left.Round(time.Second), now.UTC().Format(time.RFC3339)))
	}
	if left > MaxSession+time.Hour {
		return no(fmt.Errorf("%w: session longer than %s", ErrAuthority, MaxSession))
	}
	if owner = s.Owner; owner.IsZero() {
		owner = v.Author
	}
	return v.Author, owner, s, nil
}

// MaxBaseName is the longest base name in bytes.
const MaxBaseName = 128

// BaseBody is the body of a [KindBase] statement, which maps a Name ("debian:12") to the CID of a
// base. For each publisher and name, the latest by (Epoch, Seq) counts. Each reader decides which
// publishers to trust.
type BaseBody struct {
	Name string `cbor:"name"`
	CID  string `cbor:"cid"`
}

// SignBase signs b with a publisher's key. epoch is usually 1 and seq the Unix time, so that the
// latest statement wins.
func SignBase(publisher ed25519.PrivateKey, net NetworkID, b BaseBody, epoch, seq uint64) ([]byte, error) {
	return SignBody(publisher, Statement{Kind: KindBase, Network: net, Epoch: epoch, Seq: seq}, b)
}

// MaxHello is the largest encoded [Hello] in bytes.
const MaxHello = 2*MaxStatement + 64

// Hello is a peer's credentials when a connection opens. Either field may be nil: nodes have no
// session, and in an open network no member statement.
type Hello struct {
	Member  []byte `cbor:"member,omitempty"`  // raw member statement of the peer's key or its owner's
	Session []byte `cbor:"session,omitempty"` // raw session statement
}

// EncodeHello returns h's canonical bytes.
func EncodeHello(h Hello) ([]byte, error) {
	b, err := Marshal(h)
	if err == nil && len(b) > MaxHello {
		err = fmt.Errorf("%w: hello of %d bytes", ErrTooLarge, len(b))
	}
	return b, err
}

// DecodeHello is the inverse of [EncodeHello]. Nothing in the result is
// verified.
func DecodeHello(b []byte) (Hello, error) {
	var h Hello
	if len(b) > MaxHello {
		return h, fmt.Errorf("%w: hello of %d bytes", ErrTooLarge, len(b))
	}
	if len(b) == 0 || b[0]>>5 != majorMap {
		return h, fmt.Errorf("%w: hello is not a map", ErrShape)
	}
	err := Unmarshal(b, &h)
	return h, err
}
