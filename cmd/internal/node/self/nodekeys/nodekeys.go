// Package nodekeys stores a node's private keys, encrypted if there is a password. The files have the
// format of package keystore.
//
// Guarantees: after a crash, a file has its old or its new content. An existing file is never replaced
// by a new key. No temporary file holds a plain key while there is a password.
//
// Not guaranteed: that the bytes of a formerly plain key are gone from the disk. Rewrite overwrites
// them, but snapshots, copy-on-write file systems and flash memory may keep them.
package nodekeys

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
)

// The names of the key files in a data folder.
const (
	Node = "node.key"
	Root = "root.key"
)

// ErrNoPassword means that a file is encrypted, and there is no password.
var ErrNoPassword = errors.New("no password")

// DamagedError means that a file is not a key file.
type DamagedError struct{ Why string }

func (e *DamagedError) Error() string { return e.Why }

// Load reads a key file. Errors match fs.ErrNotExist, ErrNoPassword, keystore.ErrPassword or
// *DamagedError where they apply. Unlike keystore.Load, it accepts any file mode, as formd always has.
func Load(path string, p Password) (key ed25519.PrivateKey, encrypted bool, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, false, err
	}
	if encrypted = keystore.IsEncrypted(b); encrypted {
		if !p.IsSet() {
			return nil, true, ErrNoPassword
		}
		if b, err = keystore.Decrypt(b, p.text); errors.Is(err, keystore.ErrFormat) {
			return nil, true, &DamagedError{err.Error()}
		} else if err != nil {
			return nil, true, err
		}
	}
	block, _ := pem.Decode(b)
	if block == nil {
		return nil, encrypted, &DamagedError{"it is not a PEM file"}
	}
	parsed, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, encrypted, &DamagedError{err.Error()}
	}
	key, ok := parsed.(ed25519.PrivateKey)
	if !ok {
		return nil, encrypted, &DamagedError{"it does not contain an Ed25519 key"}
	}
	return key, encrypted, nil
}

// Create generates a key and stores it at path, which must not exist. The caller locks the folder.
func Create(path string, p Password) (ed25519.PrivateKey, error) {
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s links to a file that does not exist", path)
	}
	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	return key, errors.Join(removeLeftovers(path), keystore.Save(path, key, p.text))
}

// Rewrite stores key, which path has already, with another password or with none. It follows a symbolic
// link. It refuses a file of another user, who could not read the new file.
func Rewrite(path string, key ed25519.PrivateKey, p Password) error {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return err
	}
	info, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return err
	}
	if uid := int(info.Sys().(*syscall.Stat_t).Uid); uid != os.Geteuid() && uid != 0 {
		return fmt.Errorf("%s belongs to user %d, so only that user may rewrite its keys", filepath.Dir(path), uid)
	}
	if err := removeLeftovers(path); err != nil {
		return err
	}
	return replaceAndErase(path, func() error { return keystore.Save(path, key, p.text) })
}

// replaceAndErase calls unlink, which takes the name path from its file, and then overwrites that file
// unless it has another name, such as a backup.
func replaceAndErase(path string, unlink func() error) error {
	old, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return unlink() // a read-only file can be replaced, but not overwritten
	}
	defer old.Close()
	if err := unlink(); err != nil {
		return err
	}
	info, err := old.Stat()
	if err != nil || info.Sys().(*syscall.Stat_t).Nlink > 0 {
		return err
	}
	if _, err := old.Write(make([]byte, info.Size())); err != nil {
		return err
	}
	return old.Sync()
}

// removeLeftovers erases the temporary files that a crash has left beside path.
func removeLeftovers(path string) error {
	entries, err := os.ReadDir(filepath.Dir(path))
	for _, e := range entries {
		number, ok := strings.CutPrefix(e.Name(), "."+filepath.Base(path)+"-")
		name := filepath.Join(filepath.Dir(path), e.Name())
		if ok && e.Type().IsRegular() && strings.Trim(number, "0123456789") == "" {
			err = errors.Join(err, replaceAndErase(name, func() error { return os.Remove(name) }))
		}
	}
	return err
}
