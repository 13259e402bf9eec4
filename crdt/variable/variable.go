// Package variable seals the values of an instance's variables, so that they can stand in its public spec.
//
// Each value is a NaCl box to one key: the owner's, or that of a confidential instance. Anybody can seal, so a limited key
// can set a variable without reading the others. Each box has a [Key] of its own, which the hosts get. A former host
// therefore cannot open a later value. A box opens only under its instance and its name.
//
// Not hidden: the name, the length, and that one key has set the same value again. See decision 10.
package variable

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"filippo.io/edwards25519"
	"golang.org/x/crypto/nacl/box"

	"github.com/formthefog/formation/crdt/stmt"
)

// prefix starts a sealed value. No plain value has a zero byte, and a guest that cannot open boxes refuses one.
const prefix = "\x00"

// ErrNotOpened means that a box is damaged, belongs to another instance or name, or has another key.
var ErrNotOpened = errors.New("the key does not open the value")

// IsSealed reports whether a value in a spec is a box.
func IsSealed(text string) bool { return strings.HasPrefix(text, prefix) }

// Sealed is a box, with the place that it was sealed for.
type Sealed struct {
	Instance string `json:"instance"`
	Name     string `json:"name"`
	Text     string `json:"text"` // as in the spec
}

// ListSealed returns the boxes among an instance's variables, sorted by name.
func ListSealed(instance string, env map[string]string) (list []Sealed) {
	for name, text := range env { // any order: sorted below
		if IsSealed(text) {
			list = append(list, Sealed{instance, name, text})
		}
	}
	slices.SortFunc(list, func(a, b Sealed) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// Key opens one box. Printing or logging does not reveal it.
type Key [32]byte

// String hides the key.
func (Key) String() string { return "[key]" }

// GoString hides the key.
func (k Key) GoString() string { return k.String() }

// LogValue hides the key.
func (k Key) LogValue() slog.Value { return slog.StringValue(k.String()) }

// MarshalText reveals the key, as base64.
func (k Key) MarshalText() ([]byte, error) { return base64.StdEncoding.AppendEncode(nil, k[:]), nil }

// UnmarshalText reads the result of MarshalText.
func (k *Key) UnmarshalText(text []byte) error {
	raw, err := base64.StdEncoding.AppendDecode(nil, text)
	if err != nil || len(raw) != len(k) {
		return fmt.Errorf("a key is %d bytes in base64", len(k))
	}
	*k = Key(raw)
	return nil
}

// Seal encrypts a value to a recipient. The same arguments give the same box, so a key that cannot open the present
// value still changes nothing by setting it again.
func Seal(by ed25519.PrivateKey, recipient stmt.Key, instance, name, value string) (s Sealed, k Key, err error) {
	point, err := new(edwards25519.Point).SetBytes(recipient[:])
	if err != nil {
		return s, k, fmt.Errorf("seal to %s: %w", recipient, err)
	}
	s = Sealed{Instance: instance, Name: name}
	seed := hmac.New(sha256.New, by.Seed())
	seed.Write(slices.Concat(s.label("formation/variable-seed/1"), recipient[:], []byte(value)))
	public, private, err := box.GenerateKey(bytes.NewReader(seed.Sum(nil)))
	if err != nil {
		return s, k, err
	}
	box.Precompute((*[32]byte)(&k), (*[32]byte)(point.BytesMontgomery()), private)
	s.Text = prefix + base64.RawStdEncoding.EncodeToString(box.SealAfterPrecomputation(public[:], []byte(value), s.nonce(), (*[32]byte)(&k)))
	return s, k, nil
}

func (s Sealed) label(purpose string) []byte {
	return stmt.AppendText(stmt.AppendText([]byte(purpose+"\x00"), s.Instance), s.Name)
}

func (s Sealed) nonce() *[24]byte {
	sum := sha256.Sum256(s.label("formation/variable-nonce/1"))
	return (*[24]byte)(sum[:24])
}

// ID names a box in a request for its key.
func (s Sealed) ID() stmt.ID {
	return sha256.Sum256(append(s.label("formation/variable/1"), s.Text...))
}

func (s Sealed) split() (public *[32]byte, encrypted []byte, err error) {
	raw, err := base64.RawStdEncoding.DecodeString(strings.TrimPrefix(s.Text, prefix))
	if err != nil || !IsSealed(s.Text) || len(raw) < len(public) {
		return nil, nil, s.notOpened()
	}
	return (*[32]byte)(raw), raw[len(public):], nil
}

func (s Sealed) notOpened() error { return fmt.Errorf("variable %.80q: %w", s.Name, ErrNotOpened) }

// Open returns the value. The key may come from anybody, because no other key opens the box.
func (s Sealed) Open(k Key) (string, error) {
	_, encrypted, err := s.split()
	if err != nil {
		return "", err
	}
	value, ok := box.OpenAfterPrecomputation(nil, encrypted, s.nonce(), (*[32]byte)(&k))
	if !ok {
		return "", s.notOpened()
	}
	return string(value), nil
}

// OpenAs returns the value and the key of a box to its recipient. It returns no key for a box that was copied from
// another instance or name, since that key would open the original.
func (s Sealed) OpenAs(recipient ed25519.PrivateKey) (value string, k Key, err error) {
	public, _, err := s.split()
	if err != nil {
		return "", k, err
	}
	scalar := sha512.Sum512(recipient.Seed()) // as in RFC 8032; X25519 clamps it
	box.Precompute((*[32]byte)(&k), public, (*[32]byte)(scalar[:32]))
	if value, err = s.Open(k); err != nil {
		return "", Key{}, err
	}
	return value, k, nil
}
