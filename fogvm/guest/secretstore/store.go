// Package secretstore gives a guest's secrets to its app, as files and variables. It replaces each file
// atomically, and writes only to the folder that it is given. Masking finds a secret in output only if the
// program has printed it unchanged.
package secretstore

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

// FileMode is the mode of the files in SecretsDir. The entrypoints of images drop root and
// read their secrets afterwards, so there every user may read them, as with Docker.
func FileMode(cfg guestwire.Config) fs.FileMode {
	if cfg.Image != "" {
		return 0o444
	}
	return 0o400
}

// Store keeps the guest's secrets. The host sends the whole set before the configuration, and
// after every change. The files are written once their reader is known.
type Store struct {
	Dir string // for the files

	mu        sync.Mutex
	secrets   []guestwire.Secret // without the parts of the bundle and of private files
	bundled   []string
	received  []guestwire.Secret // including the parts of the bundle, and the secrets of further services
	reader    login.Account
	mode      fs.FileMode
	hasReader bool
}

// ReplaceAll sets the secrets. A set with a partial bundle changes nothing.
func (v *Store) ReplaceAll(secrets []guestwire.Secret) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	bundled, err := guestwire.BundledVariables(secrets)
	if err != nil {
		return err
	}
	v.secrets = slices.DeleteFunc(slices.Clone(secrets), func(s guestwire.Secret) bool {
		return s.IsBundlePart() || run.PrivateArchiveOf(s.Name) != "" || run.BelongsToFurtherService(s.Name)
	})
	v.bundled, v.received = slices.DeleteFunc(bundled, run.BelongsToFurtherService), secrets
	if !v.hasReader {
		return nil
	}
	return writeSecrets(v.Dir, v.reader, v.mode, v.secrets)
}

// ListAll returns the secrets as the host has sent them. The caller must not change the list.
func (v *Store) ListAll() []guestwire.Secret {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.received
}

// SetReader sets the owner and the mode of the files, and writes them.
func (v *Store) SetReader(reader login.Account, mode fs.FileMode) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.reader, v.mode, v.hasReader = reader, mode, true
	return writeSecrets(v.Dir, reader, mode, v.secrets)
}

// EnvVariables returns the secrets that the entrypoint gets as "K=V". Later entries win.
func (v *Store) EnvVariables() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	out := slices.Clone(v.bundled)
	for _, s := range v.secrets {
		if s.Env && login.ValidEnvKey.MatchString(s.Name) && bytes.IndexByte(s.Value, 0) < 0 {
			out = append(out, s.Name+"="+string(s.Value))
		}
	}
	return out
}

// writeSecrets makes dir contain exactly these secrets, and replaces each file atomically. It skips
// a secret whose name is not a plain file name, and returns an error for it.
func writeSecrets(dir string, reader login.Account, mode fs.FileMode, secrets []guestwire.Secret) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("secrets: %w", err)
	}
	var errs []error
	keep := map[string]bool{}
	for _, s := range secrets {
		if s.Name == "" || s.Name[0] == '.' || strings.ContainsAny(s.Name, "/\x00") {
			errs = append(errs, fmt.Errorf("secret %.80q: not a valid file name", s.Name))
			continue
		}
		keep[s.Name] = true
		errs = append(errs, writeSecret(dir, reader, mode, s))
	}
	have, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("secrets: %w", errors.Join(append(errs, err)...))
	}
	for _, f := range have {
		if !keep[f.Name()] {
			errs = append(errs, os.RemoveAll(filepath.Join(dir, f.Name())))
		}
	}
	return errors.Join(errs...)
}

func writeSecret(dir string, reader login.Account, mode fs.FileMode, s guestwire.Secret) error {
	path, tmp := filepath.Join(dir, s.Name), filepath.Join(dir, "."+s.Name+".new")
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, s.Value) {
		return nil
	}
	if err := os.Remove(tmp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("secret %s: %w", s.Name, err)
	}
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o400)
	if err != nil {
		return fmt.Errorf("secret %s: %w", s.Name, err)
	}
	err = errors.Join(f.Chown(reader.UID, reader.GID), f.Chmod(mode))
	if err == nil {
		_, err = f.Write(s.Value)
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("secret %s: %w", s.Name, errors.Join(err, os.Remove(tmp)))
	}
	if err := os.Rename(tmp, path); err != nil {
		return fmt.Errorf("secret %s: %w", s.Name, err)
	}
	return nil
}

// shortestMasked keeps values such as "true" and "5432" from garbling every message.
const shortestMasked = 6

// MaskSecrets hides the secrets in a program's output before it enters a status, which keys
// that may only read can see. It finds each line of a value, and the password of a URL.
func (v *Store) MaskSecrets(output string) string {
	v.mu.Lock()
	defer v.mu.Unlock()
	var words []string
	add := func(value string) {
		for line := range strings.Lines(value) {
			line = strings.TrimSpace(line)
			words = append(words, line)
			if u, err := url.Parse(line); err == nil {
				password, _ := u.User.Password()
				words = append(words, password)
			}
		}
	}
	for _, s := range v.secrets {
		add(string(s.Value))
	}
	for _, entry := range v.bundled {
		_, value, _ := strings.Cut(entry, "=")
		add(value)
	}
	slices.SortFunc(words, func(a, b string) int { return len(b) - len(a) }) // one may contain another
	for _, word := range words {
		if len(word) >= shortestMasked {
			output = strings.ReplaceAll(output, word, "***")
		}
	}
	return output
}
