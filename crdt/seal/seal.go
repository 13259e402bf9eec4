// Package seal encrypts secrets (crdt.Secret) and backups to the existing Ed25519 keys of owners
// and nodes, and verifies that a secret's value is the owner's.
//
// Only the owner and the listed nodes can open a box. A value is returned only if it matches the
// sum that the owner signed, whoever delivered it.
//
// Access cannot be taken back: a node that could once decrypt a value may keep it. Only a new value
// helps.
package seal

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/crdt/stmt"
)

// MaxValue is the largest value in bytes.
const MaxValue = 4 << 10

const (
	saltSize = 32
	domain   = "formation/secret/1\x00"
	hidden   = "[secret]"
)

// MaxFrame is the largest frame in bytes.
const MaxFrame = saltSize + MaxValue

// Errors of this package.
var (
	// ErrTooLarge means that a value has more than MaxValue bytes.
	ErrTooLarge = errors.New("seal: value too large")
	// ErrNotForUs means that the box is encrypted to other keys.
	ErrNotForUs = errors.New("seal: encrypted to other keys")
	// ErrDamaged means that the box is malformed, or its content does not match the signed sum.
	ErrDamaged = errors.New("seal: the data is damaged, or differs from what its owner signed")
)

// Frame is a value with a salt, which prevents guessing the value from its sum. Printing or logging
// a Frame does not reveal the value.
type Frame []byte

// New returns a frame of value with a random salt.
func New(value []byte) (Frame, error) {
	if len(value) > MaxValue {
		return nil, fmt.Errorf("%w: %d bytes, at most %d", ErrTooLarge, len(value), MaxValue)
	}
	f := make(Frame, saltSize, saltSize+len(value))
	rand.Read(f) // never fails (crypto/rand)
	return append(f, value...), nil
}

// Check verifies an untrusted frame against sum. Errors wrap ErrDamaged.
func Check(frame []byte, sum [32]byte) (Frame, error) {
	f := Frame(frame)
	if len(f) < saltSize || len(f) > MaxFrame || f.Sum() != sum {
		return nil, fmt.Errorf("%w: %d bytes", ErrDamaged, len(f))
	}
	return f, nil
}

// Value returns the secret's value. It shares the frame's memory.
func (f Frame) Value() []byte { return f[saltSize:] }

// Salt returns the frame's salt, which lets its holder test guesses of the value. It shares the
// frame's memory.
func (f Frame) Salt() []byte { return f[:saltSize:saltSize] }

// Matches reports whether sum belongs to value. The salt may be untrusted: no salt makes another
// value match.
func Matches(salt, value []byte, sum [32]byte) bool {
	return len(salt) == saltSize && Frame(slices.Concat(salt, value)).Sum() == sum
}

// Sum returns the hash that the owner signs together with the box.
func (f Frame) Sum() [32]byte {
	h := sha256.New()
	h.Write([]byte(domain))
	h.Write(f)
	return [32]byte(h.Sum(nil))
}

// String hides the value.
func (Frame) String() string { return hidden }

// GoString hides the value.
func (Frame) GoString() string { return hidden }

// LogValue hides the value.
func (Frame) LogValue() slog.Value { return slog.StringValue(hidden) }

// MarshalJSON hides the value.
func (Frame) MarshalJSON() ([]byte, error) { return []byte(`"` + hidden + `"`), nil }

// Box encrypts a frame to its owner and to nodes. It skips invalid node keys, which only a forger
// creates; to lists the nodes that can open the box.
func Box(f Frame, owner stmt.Key, nodes []stmt.Key) (box []byte, to []stmt.Key, err error) {
	first, err := recipientFor(owner)
	if err != nil {
		return nil, nil, fmt.Errorf("encrypt to %s: %w", owner, err)
	}
	all := []age.Recipient{first}
	for _, n := range nodes {
		if r, err := recipientFor(n); err == nil {
			all, to = append(all, r), append(to, n)
		}
	}
	var out bytes.Buffer
	w, err := age.Encrypt(&out, all...)
	if err == nil {
		_, err = w.Write(f)
	}
	if err == nil {
		err = w.Close()
	}
	if err != nil {
		return nil, nil, fmt.Errorf("encrypt: %w", err)
	}
	return out.Bytes(), to, nil
}

// recipientFor converts k, and tests that encrypting to it works.
func recipientFor(k stmt.Key) (age.Recipient, error) {
	p, err := ssh.NewPublicKey(ed25519.PublicKey(k[:]))
	if err != nil {
		return nil, err
	}
	//lint:ignore SA1019 owners and nodes have only Ed25519 keys; SECURITY.md states the limit
	r, err := agessh.NewEd25519Recipient(p)
	if err != nil {
		return nil, err
	}
	_, err = r.Wrap(make([]byte, 16))
	return r, err
}

// Open decrypts a box with the key of its owner or of one of its nodes. Errors wrap ErrNotForUs or
// ErrDamaged.
func Open(key ed25519.PrivateKey, box []byte, sum [32]byte) (Frame, error) {
	r, err := Reader(bytes.NewReader(box), key)
	if err != nil {
		return nil, err
	}
	frame, err := io.ReadAll(io.LimitReader(r, MaxFrame+1))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return Check(frame, sum)
}

// Writer returns a writer that encrypts a stream of any length to owner. Closing it finishes the
// stream, but does not close w.
func Writer(w io.Writer, owner stmt.Key) (io.WriteCloser, error) {
	to, err := recipientFor(owner)
	if err != nil {
		return nil, fmt.Errorf("encrypt to %s: %w", owner, err)
	}
	return age.Encrypt(w, to)
}

// Reader decrypts the output of Writer; its errors wrap ErrNotForUs or ErrDamaged. A read error,
// even at the end, means that the data read so far is incomplete or altered.
func Reader(r io.Reader, key ed25519.PrivateKey) (io.Reader, error) {
	id, err := agessh.NewEd25519Identity(key)
	if err != nil {
		return nil, fmt.Errorf("open: %w", err)
	}
	out, err := age.Decrypt(r, id)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return nil, ErrNotForUs
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return out, nil
}
