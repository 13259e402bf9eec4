// Package rootkey has the rules for what a network's root key signs: admissions, removals and invites.
// formd applies them if its data folder has the key. form applies them for a network that its user has
// founded, whose root key it derives and sends nowhere.
//
// Guarantees: a request that breaks a rule signs nothing. Errors of that kind are api.Problems.
//
// Not guaranteed: that a statement supersedes those that the given state lacks.
package rootkey

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"fmt"

	"github.com/formthefog/formation/crdt/stmt"
)

// NetworkName is the name of every network with a root key. Their root keys distinguish them.
const NetworkName = "private"

// rootInfo separates the root key from every other use of the owner's key. Changing it would lose the
// root key of every network that form node add has founded.
const rootInfo = "formation/network-root/1"

// Derive returns the root key of the network that an owner founds, by HKDF-SHA256. The recovery words
// therefore restore it. The owner's key cannot be computed from the result.
func Derive(owner ed25519.PrivateKey) (ed25519.PrivateKey, error) {
	seed, err := hkdf.Key(sha256.New, owner.Seed(), nil, rootInfo, ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("derive the root key: %w", err)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// OfFounder returns the private key of root if owner has founded that network, and otherwise nil.
func OfFounder(owner ed25519.PrivateKey, root stmt.Key) (ed25519.PrivateKey, error) {
	key, err := Derive(owner)
	if err != nil || stmt.KeyOf(key) != root {
		return nil, err
	}
	return key, nil
}
