package keystore

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"fmt"

	"golang.org/x/crypto/ssh"
)

// sshInfo separates the SSH key from every other use of the owner's key.
const sshInfo = "formation/ssh-login/1"

// SSHKey derives the owner's SSH key by HKDF-SHA256, so that the recovery words also restore SSH
// logins on every device. The owner's key cannot be computed from the result.
func SSHKey(owner ed25519.PrivateKey) (ed25519.PrivateKey, error) {
	seed, err := hkdf.Key(sha256.New, owner.Seed(), nil, sshInfo, ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("derive the SSH key: %w", err)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// AuthorizedKey returns the public key as an authorized_keys line, without a newline.
func AuthorizedKey(key ed25519.PrivateKey) (string, error) {
	pub, err := ssh.NewPublicKey(key.Public())
	if err != nil {
		return "", fmt.Errorf("SSH public key: %w", err)
	}
	return string(bytes.TrimSpace(ssh.MarshalAuthorizedKey(pub))) + " form-kit", nil
}
