package kit

import (
	"bytes"
	"crypto/ed25519"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
)

// WriteSSHKey writes the owner's SSH key pair to path and path.pub, unless both are up to date.
func WriteSSHKey(path string, owner ed25519.PrivateKey) error {
	key, err := keystore.SSHKey(owner)
	if err != nil {
		return err
	}
	line, err := keystore.AuthorizedKey(key)
	if err != nil {
		return err
	}
	pub := []byte(line + "\n")
	have, err := os.ReadFile(path + ".pub")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("SSH key: %w", err)
	}
	if bytes.Equal(have, pub) && hasSSHKey(path, key) {
		return nil
	}
	block, err := ssh.MarshalPrivateKey(key, "form-kit")
	if err != nil {
		return fmt.Errorf("SSH key: %w", err)
	}
	if err := WriteFile(path, pem.EncodeToMemory(block)); err != nil {
		return err
	}
	return WriteFile(path+".pub", pub)
}

// hasSSHKey reports whether the file at path is readable, and has this private key or one that the user has encrypted.
func hasSSHKey(path string, key ed25519.PrivateKey) bool {
	text, err := os.ReadFile(path)
	if err != nil {
		return false
	}
	parsed, err := ssh.ParseRawPrivateKey(text)
	_, isEncrypted := errors.AsType[*ssh.PassphraseMissingError](err)
	have, ok := parsed.(*ed25519.PrivateKey)
	return isEncrypted || ok && key.Equal(*have)
}

// ParseAuthorizedKey checks one authorized_keys line and returns it trimmed and without options.
func ParseAuthorizedKey(line string) (string, error) {
	pub, comment, _, rest, err := ssh.ParseAuthorizedKey([]byte(line))
	if err != nil || len(bytes.TrimSpace(rest)) > 0 {
		return "", fmt.Errorf("not one SSH public key (\"ssh-ed25519 AAAA… name\")")
	}
	out := string(bytes.TrimSpace(ssh.MarshalAuthorizedKey(pub)))
	if comment != "" {
		out += " " + comment
	}
	return out, nil
}
