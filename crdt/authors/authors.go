// Package authors gives a crdt.Author the system's clock and random source, which package crdt never reads.
package authors

import (
	"crypto/ed25519"
	"crypto/rand"
	"io"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// New returns an Author for the owner of key. raws are the owner's statements. It ignores
// stale statements and those of other owners, and fails on a malformed or forged one.
func New(key ed25519.PrivateKey, network stmt.NetworkID, raws [][]byte) (*crdt.Author, error) {
	return NewFrom(key, network, raws, rand.Reader)
}

// NewFrom is like [New], but reads the device and actor IDs from random. Two Authors of
// one owner that read the same bytes equivocate.
func NewFrom(key ed25519.PrivateKey, network stmt.NetworkID, raws [][]byte, random io.Reader) (*crdt.Author, error) {
	return crdt.NewAuthorFor(key, stmt.KeyOf(key), network, raws, random, time.Now)
}

// NewDelegate is like [New] for a delegate of owner. It can Set the instances that list key as
// a delegate, until they must be re-rooted. All other changes return crdt.ErrNotOwner.
func NewDelegate(key ed25519.PrivateKey, owner stmt.Key, network stmt.NetworkID, raws [][]byte) (*crdt.Author, error) {
	return crdt.NewAuthorFor(key, owner, network, raws, rand.Reader, time.Now)
}
