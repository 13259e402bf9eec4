// Package instancekey derives the key of a confidential instance, and the keys below it.
//
// The key follows from the owner's key and the instance's ID, by HKDF with SHA-256. Nobody stores it, and
// the owner's recovery words bring it back, also for a deleted instance. Only the owner and guests with
// valid evidence ever have it. docs/reference/wire.md specifies the derivation.
package instancekey

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/sha256"
	"log/slog"
	"slices"
	"strconv"

	"github.com/formthefog/formation/crdt/stmt"
)

// Key is the secret of one instance. Printing or logging it does not reveal it.
type Key [32]byte

// Derive returns the key of the owner's instance with this ID.
func Derive(owner ed25519.PrivateKey, instance string) Key {
	return Key(expand(owner.Seed(), "instance", instance))
}

// expand returns 32 bytes for one purpose and subject.
func expand(secret []byte, purpose, subject string) []byte {
	out, err := hkdf.Key(sha256.New, secret, nil, "formation/"+purpose+"/1\x00"+subject, 32)
	if err != nil {
		panic(err) // only for lengths beyond 8,160 bytes
	}
	return out
}

// Identity returns the key with which guests sign for the instance, and open its secrets.
func (k Key) Identity() ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(expand(k[:], "identity", ""))
}

// Public returns the public half of Identity, which the instance's grant names.
func (k Key) Public() stmt.Key { return stmt.KeyOf(k.Identity()) }

// Disks returns the key that wraps the keys of a slot's disks.
func (k Key) Disks(slot int) [32]byte { return [32]byte(expand(k[:], "disks", strconv.Itoa(slot))) }

// FormerDisks returns the key that wraps another instance's Disks key for a slot that has inherited its disks.
func (k Key) FormerDisks(slot int) [32]byte {
	return [32]byte(expand(k[:], "former-disks", strconv.Itoa(slot)))
}

// HostKeySeed returns the seed of a slot's SSH host key.
func (k Key) HostKeySeed(slot int) []byte { return expand(k[:], "ssh", strconv.Itoa(slot)) }

// Account returns the key of the ACME account with which all guests order the certificates of the site.
func (k Key) Account() (*ecdsa.PrivateKey, error) {
	return ecdsa.ParseRawPrivateKey(elliptic.P256(), expand(k[:], "acme", ""))
}

// Site returns the TLS key of a slot's site, unless its release is locked.
func (k Key) Site(slot int) (*ecdsa.PrivateKey, error) {
	return ecdsa.ParseRawPrivateKey(elliptic.P256(), expand(k[:], "site", strconv.Itoa(slot)))
}

// ProveMeshKey signs that a guest of the slot has this WireGuard key. The result goes into its claim.
func (k Key) ProveMeshKey(slot int, meshKey string) []byte {
	return ed25519.Sign(k.Identity(), meshMessage(slot, meshKey))
}

// IsMeshKeyProven checks the result of ProveMeshKey against the key that a grant names.
func IsMeshKeyProven(public stmt.Key, slot int, meshKey string, proof []byte) bool {
	return ed25519.Verify(public[:], meshMessage(slot, meshKey), proof)
}

func meshMessage(slot int, meshKey string) []byte {
	return slices.Concat([]byte("formation/mesh-key/1\x00"), []byte{byte(slot)}, []byte(meshKey))
}

const hidden = "[instance key]"

// String hides the key.
func (Key) String() string { return hidden }

// GoString hides the key.
func (Key) GoString() string { return hidden }

// LogValue hides the key.
func (Key) LogValue() slog.Value { return slog.StringValue(hidden) }

// MarshalJSON hides the key.
func (Key) MarshalJSON() ([]byte, error) { return []byte(`"` + hidden + `"`), nil }
