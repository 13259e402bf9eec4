// Package keystore creates, restores and stores owner keys.
//
// A key is derived from BIP-39 words (English, 12 or 24, with an optional passphrase) by SLIP-0010
// for Ed25519 at [DerivationPath]. It is stored as a PKCS #8 PEM block, encrypted with age under a password
// unless the caller asks for an unencrypted file.
//
// Guarantees: the same words and passphrase always give the same key. A file is written completely,
// durably and with mode 0600, or not at all. Load refuses a file that other users can access. It
// reads at most [MaxFile] bytes of an untrusted file and uses at most 1 GiB of memory.
//
// Not guaranteed: secrets may stay in memory after use, because Go may have copied them. A weak
// password can be guessed: each guess costs about 64 MiB and a fifth of a second.
package keystore

import (
	"bytes"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"

	"filippo.io/age"
	"filippo.io/age/armor"

	"github.com/formthefog/formation/internal/whole"
)

// Errors that callers tell apart with errors.Is.
var (
	// ErrPassword means that the password does not decrypt the file.
	ErrPassword = errors.New("wrong password")
	// ErrFormat means that the file is not a key file.
	ErrFormat = errors.New("not a key file")
	// ErrExposed means that users other than the file's owner may read or write it.
	ErrExposed = errors.New("other users can access the key file")
)

const (
	// MaxFile limits a key file, in bytes.
	MaxFile = 64 << 10
	// workFactor is the scrypt log2(N) of new files. It is two less than age's default, because
	// every command decrypts the key again.
	workFactor = 16
	// maxWorkFactor limits the memory that decrypting a file needs to 1 GiB.
	maxWorkFactor = 20

	pemType = "PRIVATE KEY"
)

// Save writes key to path and replaces any existing file. With an empty password the key is not
// encrypted. The folder must exist.
func Save(path string, key ed25519.PrivateKey, password []byte) error {
	b, err := encodeKey(key, password, workFactor)
	if err != nil {
		return fmt.Errorf("save key: %w", err)
	}
	if err := whole.Write(path, b, 0o600); err != nil {
		return fmt.Errorf("save key: %w", err)
	}
	return nil
}

func encodeKey(key ed25519.PrivateKey, password []byte, factor int) ([]byte, error) {
	if len(key) != ed25519.PrivateKeySize {
		return nil, fmt.Errorf("a key of %d bytes", len(key))
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	plain := pem.EncodeToMemory(&pem.Block{Type: pemType, Bytes: der})
	if len(password) == 0 {
		return plain, nil
	}
	recipient, err := age.NewScryptRecipient(string(password))
	if err != nil {
		return nil, err
	}
	recipient.SetWorkFactor(factor)
	var out bytes.Buffer
	text := armor.NewWriter(&out)
	w, err := age.Encrypt(text, recipient)
	if err != nil {
		return nil, err
	}
	if _, err := w.Write(plain); err != nil {
		return nil, err
	}
	if err := errors.Join(w.Close(), text.Close()); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

// Load reads a key file. It calls password only if the file is encrypted, and returns that
// function's error unchanged. Other errors wrap ErrPassword, ErrFormat or ErrExposed where they
// apply. An encrypted file must be private too, because a copy allows offline password guessing.
func Load(path string, password func() ([]byte, error)) (ed25519.PrivateKey, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("load key: %w", err)
	}
	defer f.Close()
	info, err := f.Stat() // the open file, since the path may have been replaced
	if err != nil {
		return nil, fmt.Errorf("load key: %w", err)
	}
	if mode := info.Mode().Perm(); mode&0o077 != 0 {
		return nil, fmt.Errorf("load key: %s: %w (mode %04o): chmod 600 %s", path, ErrExposed, mode, path)
	}
	b, err := io.ReadAll(io.LimitReader(f, MaxFile+1))
	if err != nil {
		return nil, fmt.Errorf("load key: %w", err)
	}
	if len(b) > MaxFile {
		return nil, fmt.Errorf("load key: %s: %w: over %d bytes", path, ErrFormat, MaxFile)
	}
	if IsEncrypted(b) {
		p, err := password()
		if err != nil {
			return nil, err
		}
		if b, err = Decrypt(b, p); err != nil {
			return nil, fmt.Errorf("load key: %s: %w", path, err)
		}
	}
	key, err := decodeKey(b)
	if err != nil {
		return nil, fmt.Errorf("load key: %s: %w", path, err)
	}
	return key, nil
}

// IsEncrypted reports whether b, the content of a key file, needs a password.
func IsEncrypted(b []byte) bool { return bytes.HasPrefix(bytes.TrimSpace(b), []byte(armor.Header)) }

// Decrypt returns the plain form of an encrypted key file. Errors wrap ErrPassword or ErrFormat.
func Decrypt(b, password []byte) ([]byte, error) {
	identity, err := age.NewScryptIdentity(string(password))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrPassword, err) // the password is empty
	}
	identity.SetMaxWorkFactor(maxWorkFactor)
	r, err := age.Decrypt(armor.NewReader(bytes.NewReader(b)), identity)
	var no *age.NoIdentityMatchError
	switch {
	case errors.As(err, &no):
		return nil, ErrPassword
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	plain, err := io.ReadAll(io.LimitReader(r, MaxFile))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	return plain, nil
}

func decodeKey(b []byte) (ed25519.PrivateKey, error) {
	block, rest := pem.Decode(b)
	if block == nil || block.Type != pemType || len(bytes.TrimSpace(rest)) > 0 {
		return nil, fmt.Errorf("%w: not one PEM block of type %q", ErrFormat, pemType)
	}
	parsed, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrFormat, err)
	}
	key, ok := parsed.(ed25519.PrivateKey)
	if !ok {
		return nil, fmt.Errorf("%w: it contains a %T, not an Ed25519 key", ErrFormat, parsed)
	}
	return key, nil
}
