// Package chainfile is the file that form verify checks. It needs no store, so that a guest can write its own.
package chainfile

import (
	"crypto/ed25519"
	"fmt"

	"github.com/fxamacker/cbor/v2"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

// Path is where a site has its chain.
const Path = "/.well-known/formation-chain"

// Limits of a chain. They leave room for 64 replicas and a long history of changes.
const (
	MaxBytes      = 16 << 20
	MaxStatements = 4096
)

// Magic starts every chain, and Header those of this version.
const (
	Magic  = "formation/chain/"
	Header = Magic + "1\n"
)

// Chain is what a stranger needs to check one instance. SignedRoot is that of package store; a guest has none.
type Chain[SignedRoot any] struct {
	// Name, Root and Settings give the network's ID, which every statement contains.
	Name     string        `cbor:"name"`
	Root     stmt.Key      `cbor:"root"`
	Settings stmt.Settings `cbor:"settings"`
	Instance string        `cbor:"instance"`
	// Statements are in dependency order.
	Statements [][]byte `cbor:"statements"`
	// Roots are those of the pack and its base, or none.
	Roots []SignedRoot `cbor:"roots,omitempty"`

	// Evidence is that of a confidential instance's replicas.
	Evidence []custody.Evidence `cbor:"evidence,omitempty"`
	// Booted are the root nodes of the pack and its base, without which evidence says nothing.
	Booted custody.Roots `cbor:"booted,omitempty"`
	// Site is set in a chain that a guest serves. That chain has only the guest's own evidence, and no claims.
	Site *SiteKey `cbor:"site,omitempty"`
}

// Network returns the network's ID.
func (c *Chain[_]) Network() stmt.NetworkID { return c.Settings.NetworkID(c.Name, c.Root) }

// Encode returns the content of a chain's file.
func (c *Chain[_]) Encode() ([]byte, error) {
	body, err := cbor.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("encode the chain: %w", err)
	}
	if len(Header)+len(body) > MaxBytes || len(c.Statements) > MaxStatements {
		return nil, fmt.Errorf("the chain has %d statements and %d bytes; the limits are %d and %d", len(c.Statements), len(body), MaxStatements, MaxBytes)
	}
	return append([]byte(Header), body...), nil
}

// SiteKey is a guest's word that it has made the key with which its site ends TLS.
type SiteKey struct {
	Key       []byte `cbor:"key"` // a SubjectPublicKeyInfo
	Signature []byte `cbor:"sig"`
}

// SignSiteKey signs a TLS key with the key that a guest's evidence proves.
func SignSiteKey(guest ed25519.PrivateKey, key []byte) *SiteKey {
	return &SiteKey{key, ed25519.Sign(guest, siteMessage(key))}
}

// IsSignedBy reports whether that guest has signed the key.
func (s *SiteKey) IsSignedBy(guest stmt.Key) bool {
	return ed25519.Verify(guest[:], siteMessage(s.Key), s.Signature)
}

func siteMessage(key []byte) []byte { return append([]byte("formation/site/1\x00"), key...) }
