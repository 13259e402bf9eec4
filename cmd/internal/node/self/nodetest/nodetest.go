// Package nodetest has the keys, tickets and files that the tests of a node's parts need. An error ends the test.
package nodetest

import (
	"crypto/ed25519"
	"crypto/rand"
	"net"
	"os"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

// NewKey returns a random key.
func NewKey(t *testing.T) ed25519.PrivateKey {
	t.Helper()
	_, k, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// NewSeed returns random bytes for an invite key.
func NewSeed() []byte {
	seed := make([]byte, ed25519.SeedSize)
	rand.Read(seed) // never fails (crypto/rand)
	return seed
}

// NewAuthor returns an author that has signed nothing yet.
func NewAuthor(t *testing.T, owner ed25519.PrivateKey, network stmt.NetworkID) *crdt.Author {
	t.Helper()
	author, err := authors.New(owner, network, nil)
	if err != nil {
		t.Fatal(err)
	}
	return author
}

// ParseTicket reads a valid ticket.
func ParseTicket(t *testing.T, text string) stmt.Ticket {
	t.Helper()
	ticket, err := stmt.ParseTicket(text)
	if err != nil {
		t.Fatal(err)
	}
	return ticket
}

// EncodeHello returns the bytes that a peer presents.
func EncodeHello(t *testing.T, h stmt.Hello) []byte {
	t.Helper()
	raw, err := stmt.EncodeHello(h)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// SignJoin admits key with a ticket.
func SignJoin(t *testing.T, ticket stmt.Ticket, key stmt.Key, role stmt.Role, now time.Time) []byte {
	t.Helper()
	raw, err := ticket.Join(key, role, now)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// WriteFile creates or replaces a file.
func WriteFile(t *testing.T, path string, data []byte, mode os.FileMode) {
	t.Helper()
	if err := os.WriteFile(path, data, mode); err != nil {
		t.Fatal(err)
	}
}

// OccupyPort listens on loopback until the test ends.
func OccupyPort(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

// OpenState returns an empty state of the node id, which closes with the test.
func OpenState(t *testing.T, id *identity.Identity) *statesync.Replica {
	t.Helper()
	r, err := statesync.Open(statesync.ReplicaConfig{
		Dir: t.TempDir(), Key: id.Key, Network: id.Network(), Root: id.Root, RootKey: id.RootKey, Engine: crdt.NewModel(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}
