package stmt

import (
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
)

// Limits on every statement.
const (
	// MaxStatement is the largest raw statement in bytes.
	MaxStatement = 8 << 10
	// MaxDeps is the largest number of dependencies.
	MaxDeps = 64
	// MaxTime is the largest [Statement.Time], 2100-01-01T00:00:00Z. Huge times corrupt an
	// Automerge document.
	MaxTime = 4102444800
	// maxKind is the longest kind in bytes.
	maxKind = 16
)

// Errors of [Verify] and [Sign]; returned errors wrap one of them or
// [ErrEncoding].
var (
	// ErrTooLarge means that the statement exceeds a limit of this package.
	ErrTooLarge = errors.New("stmt: statement too large")
	// ErrShape means that the bytes are canonical, but not a statement.
	ErrShape = errors.New("stmt: malformed statement")
	// ErrNetwork means that the statement belongs to another network.
	ErrNetwork = errors.New("stmt: statement of another network")
	// ErrSignature means that the signature is invalid.
	ErrSignature = errors.New("stmt: bad signature")
)

// ErrInvalid means that a statement is validly signed, but breaks the rules of its kind.
var ErrInvalid = errors.New("crdt: invalid statement")

// Kind is the type of a statement. The signature covers it.
type Kind string

// The kinds. Verify also accepts unknown kinds, so that statements of newer versions can be
// relayed. Package crdt stores only the kinds that it knows.
const (
	KindMember   Kind = "member"   // admits or revokes a key
	KindInvite   Kind = "invite"   // the root's delegation to an invite key
	KindOperator Kind = "operator" // a node's delegation to its operators
	KindOwner    Kind = "owner"    // an owner's instances and devices
	KindSpec     Kind = "spec"     // a change of one instance's desired state
	KindSecret   Kind = "secret"   // one secret of an instance, encrypted
	KindNode     Kind = "node"     // a node record
	KindClaim    Kind = "claim"    // a node's claim on one slot
	KindHint     Kind = "hint"     // a suspicion or its refutation; gossip only
	KindSession  Kind = "session"  // binds a connection to an owner; never stored
	KindBase     Kind = "base"     // a publisher's name for a base
	KindVouch    Kind = "vouch"    // a member's word for a node
	KindPublish  Kind = "publish"  // an owner opens a pack to the world
	KindRecord   Kind = "record"   // a part of the record of a release or a deletion
	KindSealed   Kind = "sealed"   // an owner's webhooks or certificate, encrypted to some nodes
)

// Statement is a decoded statement, or one to be signed.
type Statement struct {
	Kind    Kind
	Network NetworkID
	Author  Key
	Epoch   uint64 // the boot epoch of a register, or the epoch of a spec
	Seq     uint64 // strictly increasing per author or actor
	Time    int64  // Unix seconds, 0…MaxTime; for display only
	Deps    []ID   // statements this one has seen; at most MaxDeps
	Via     []byte // raw statement that delegates to Author, or nil
	Body    []byte // canonical DAG-CBOR map of the kind

	// Set by Peek and Verify, ignored by Sign.
	ID  ID
	Raw []byte // the bytes; shared with the caller of Peek or Verify

	payload, sig []byte // in Raw
}

// appendEnvelope makes a raw statement: a CBOR array of two byte strings.
func appendEnvelope(payload, sig []byte) []byte {
	b := make([]byte, 0, 1+3+len(payload)+2+len(sig))
	b = append(b, majorArray<<5|2)
	for _, part := range [][]byte{payload, sig} {
		b = append(appendHead(b, majorBytes, uint64(len(part))), part...)
	}
	return b
}

// openEnvelope returns the parts of a raw statement, not copied.
func openEnvelope(raw []byte) (payload, sig []byte, err error) {
	if err := CheckCanonical(raw); err != nil {
		return nil, nil, err
	}
	if raw[0] != majorArray<<5|2 {
		return nil, nil, fmt.Errorf("%w: not an array of two elements", ErrShape)
	}
	at := 1
	for _, part := range []*[]byte{&payload, &sig} {
		major, n, next, err := checkHead(raw, at)
		if err != nil {
			return nil, nil, err
		}
		if major != majorBytes {
			return nil, nil, fmt.Errorf("%w: not an array of byte strings", ErrShape)
		}
		at = next + int(n) // within raw, because raw is canonical
		*part = raw[next:at:at]
	}
	return payload, sig, nil
}

// signedBytes returns the input of the signature and of the ID. It is inlined, so a statement of
// the usual size stays on the caller's stack.
func signedBytes(k Kind, payload []byte) []byte {
	b := make([]byte, 0, 1<<10)
	b = append(b, signatureDomain...)
	b = append(b, k...)
	b = append(b, 0)
	return append(b, payload...)
}

const signatureDomain = "formation/stmt/1\x00"

// Sign encodes and signs s. s.Author may be zero (it becomes priv's key) and
// must be priv's key otherwise; s.ID and s.Raw are ignored. Errors wrap
// ErrShape, ErrTooLarge or ErrEncoding.
func Sign(priv ed25519.PrivateKey, s Statement) ([]byte, error) {
	st, err := Make(priv, s)
	if err != nil {
		return nil, err
	}
	return st.Raw, nil
}

// SignBody is like [Sign], with the result of [Marshal] for body in place of s.Body.
func SignBody(priv ed25519.PrivateKey, s Statement, body any) (raw []byte, err error) {
	if s.Body, err = Marshal(body); err != nil {
		return nil, err
	}
	return Sign(priv, s)
}

// Make is like [Sign], but returns the decoded statement. The result shares Deps, Via and Body with
// s.
func Make(priv ed25519.PrivateKey, s Statement) (*Statement, error) {
	if len(priv) != ed25519.PrivateKeySize {
		return nil, fmt.Errorf("%w: private key of %d bytes", ErrShape, len(priv))
	}
	author := KeyOf(priv)
	if s.Author.IsZero() {
		s.Author = author
	}
	if s.Author != author {
		return nil, fmt.Errorf("%w: author %s is not the signing key %s", ErrShape, s.Author, author)
	}
	p, err := encodePayload(&s)
	if err != nil {
		return nil, err
	}
	signed := signedBytes(s.Kind, p)
	s.ID, s.payload, s.sig = sha256.Sum256(signed), p, ed25519.Sign(priv, signed)
	s.Raw = appendEnvelope(s.payload, s.sig)
	return &s, nil
}

// Fits returns the error that Sign would return for s, without signing it.
func Fits(s Statement) error {
	_, err := encodePayload(&s)
	return err
}

func encodePayload(s *Statement) ([]byte, error) {
	if err := s.checkShape(); err != nil {
		return nil, err
	}
	p := s.appendPayload(make([]byte, 0, 192+len(s.Deps)*(2+len(ID{}))+len(s.Via)+len(s.Body)))
	if err := CheckCanonical(p); err != nil {
		return nil, err
	}
	if n := 1 + len(appendHead(nil, majorBytes, uint64(len(p)))) + len(p) + 2 + ed25519.SignatureSize; n > MaxStatement {
		return nil, fmt.Errorf("%w: %d bytes, at most %d", ErrTooLarge, n, MaxStatement)
	}
	return p, nil
}

// Peek decodes raw and checks its size, shape and network, but not its signature. Use the result
// only to drop unwanted statements cheaply, and call [Statement.CheckSignature] before trusting it.
// The statement points into raw, which must not change afterwards.
func Peek(raw []byte, net NetworkID) (*Statement, error) {
	if len(raw) > MaxStatement {
		return nil, fmt.Errorf("%w: %d bytes, at most %d", ErrTooLarge, len(raw), MaxStatement)
	}
	pay, sig, err := openEnvelope(raw)
	if err != nil {
		return nil, err
	}
	if len(sig) != ed25519.SignatureSize {
		return nil, fmt.Errorf("%w: signature of %d bytes", ErrShape, len(sig))
	}
	s := &Statement{Raw: raw, payload: pay, sig: sig}
	if err := Fields(pay, s.readField); err != nil {
		return nil, fmt.Errorf("payload: %w", err)
	}
	if err := s.checkShape(); err != nil {
		return nil, err
	}
	if s.Author.IsZero() {
		return nil, fmt.Errorf("%w: no author", ErrShape)
	}
	if s.Network != net {
		return nil, fmt.Errorf("%w: %s", ErrNetwork, s.Network.Short())
	}
	s.ID = sha256.Sum256(signedBytes(s.Kind, pay))
	return s, nil
}

// Reread decodes bytes that Peek or Verify has accepted before. It skips the checks, and leaves ID
// zero.
func Reread(raw []byte) (*Statement, error) {
	pay, sig, err := openEnvelope(raw)
	if err != nil {
		return nil, err
	}
	s := &Statement{Raw: raw, payload: pay, sig: sig}
	return s, Fields(pay, s.readField)
}

// Verify decodes raw and checks its size, shape, network and signature, in that order. It does not
// check the author's authority. Errors wrap ErrTooLarge, ErrEncoding, ErrShape, ErrNetwork or
// ErrSignature. The statement points into raw, which must not change afterwards.
func Verify(raw []byte, net NetworkID) (*Statement, error) {
	s, err := Peek(raw, net)
	if err != nil {
		return nil, err
	}
	if err := s.CheckSignature(); err != nil {
		return nil, err
	}
	return s, nil
}

// CheckSignature checks the signature of a statement from Peek. The error wraps ErrSignature.
func (s *Statement) CheckSignature() error {
	if len(s.sig) != ed25519.SignatureSize || !ed25519.Verify(s.Author[:], signedBytes(s.Kind, s.payload), s.sig) {
		return fmt.Errorf("%w: %s statement of %s", ErrSignature, s.Kind, s.Author)
	}
	return nil
}

// checkShape checks the rules for every statement, when signing and when decoding.
func (s *Statement) checkShape() error {
	switch {
	case s.Kind == "" || len(s.Kind) > maxKind:
		return fmt.Errorf("%w: kind of %d bytes", ErrShape, len(s.Kind))
	case s.Time < 0 || s.Time > MaxTime:
		return fmt.Errorf("%w: time %d", ErrShape, s.Time)
	case len(s.Deps) > MaxDeps:
		return fmt.Errorf("%w: %d dependencies, at most %d", ErrTooLarge, len(s.Deps), MaxDeps)
	case len(s.Body) == 0 || s.Body[0]>>5 != majorMap:
		return fmt.Errorf("%w: body is not a map", ErrShape)
	}
	for _, c := range []byte(s.Kind) {
		if c < 'a' || c > 'z' {
			return fmt.Errorf("%w: kind %q", ErrShape, s.Kind)
		}
	}
	for i := 1; i < len(s.Deps); i++ {
		if s.Deps[i-1].Compare(s.Deps[i]) >= 0 {
			return fmt.Errorf("%w: dependencies out of order or repeated", ErrShape)
		}
	}
	return nil
}

// Verified is a statement whose signature was checked. Only [Check] can create one, so several
// States can rely on one check. The zero value has no statement.
type Verified struct{ st *Statement }

// Check is [Verify] for a statement that is to be applied more than once.
func Check(raw []byte, net NetworkID) (Verified, error) {
	st, err := Verify(raw, net)
	return Verified{st}, err
}

// Statement returns the statement, or nil for the zero value. It is shared: do not modify it.
func (v Verified) Statement() *Statement { return v.st }
