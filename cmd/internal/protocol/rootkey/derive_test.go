package rootkey

import (
	"crypto/ed25519"
	"encoding/hex"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

// The expected seed is from: openssl kdf -keylen 32 -kdfopt digest:SHA256 -kdfopt hexkey:00… -kdfopt info:formation/network-root/1 HKDF
func TestRootKeyOfAnOwnerNeverChanges(t *testing.T) {
	owner := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	root, err := Derive(owner)
	if err != nil || hex.EncodeToString(root.Seed()) != "04b304f41d7147006a1d7f4a0912256812309bbe40af0af1a0ab49d2e4d33c62" {
		t.Fatalf("%x, %v", root.Seed(), err)
	}
	if own, err := OfFounder(owner, stmt.KeyOf(root)); err != nil || !root.Equal(own) {
		t.Errorf("the founder has no root key: %v", err)
	}
	if other, err := OfFounder(owner, stmt.KeyOf(owner)); err != nil || other != nil {
		t.Errorf("a member has a root key: %v", err)
	}
}
