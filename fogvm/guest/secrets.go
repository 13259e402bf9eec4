package guest

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/formthefog/formation/store/run"
)

// SecretsDir is a tmpfs with one file per secret. Only the entrypoint's user can read the files,
// except in an image (see secretMode).
const SecretsDir = "/run/secrets"

// Secret is a value that neither host nor guest writes to disk. Printing or logging hides it.
type Secret struct {
	Name  string `json:"name"`
	Value []byte `json:"value"`
	// Env also passes the secret to the entrypoint as a variable, from its next start on.
	Env bool `json:"env,omitempty"`
}

// String hides the value.
func (s Secret) String() string { return "secret " + s.Name }

// GoString hides the value.
func (s Secret) GoString() string { return s.String() }

// LogValue hides the value.
func (s Secret) LogValue() slog.Value { return slog.StringValue(s.String()) }

// EqualSecrets reports whether two lists have the same secrets in the same order.
func EqualSecrets(a, b []Secret) bool {
	return slices.EqualFunc(a, b, func(x, y Secret) bool {
		return x.Name == y.Name && x.Env == y.Env && bytes.Equal(x.Value, y.Value)
	})
}

func (s Secret) isBundlePart() bool { return s.Env && run.IsVariablesSecret(s.Name) }

// BundledVariables returns the variables of the bundle among the secrets, as "K=V". The only
// error is run.ErrPartialVariables.
func BundledVariables(secrets []Secret) ([]string, error) {
	parts := map[string][]byte{}
	for _, s := range secrets {
		if s.isBundlePart() {
			parts[s.Name] = s.Value
		}
	}
	return run.UnpackVariables(parts)
}

// secretMode is the mode of the files in SecretsDir. The entrypoints of images drop root and
// read their secrets afterwards, so there every user may read them, as with Docker.
func secretMode(cfg Config) fs.FileMode {
	if cfg.Image != "" {
		return 0o444
	}
	return 0o400
}

// secretStore keeps the guest's secrets. The host sends the whole set before the configuration, and
// after every change. The files are written once their reader is known.
type secretStore struct {
	dir string // for the files

	mu        sync.Mutex
	secrets   []Secret // without the parts of the bundle and of private files
	bundled   []string
	received  []Secret // including the parts of the bundle, and the secrets of further services
	reader    account
	mode      fs.FileMode
	hasReader bool
}

// replaceAll sets the secrets. A set with a partial bundle changes nothing.
func (v *secretStore) replaceAll(secrets []Secret) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	bundled, err := BundledVariables(secrets)
	if err != nil {
		return err
	}
	v.secrets = slices.DeleteFunc(slices.Clone(secrets), func(s Secret) bool {
		return s.isBundlePart() || run.PrivateArchiveOf(s.Name) != "" || run.BelongsToFurtherService(s.Name)
	})
	v.bundled, v.received = slices.DeleteFunc(bundled, run.BelongsToFurtherService), secrets
	if !v.hasReader {
		return nil
	}
	return writeSecrets(v.dir, v.reader, v.mode, v.secrets)
}

func (v *secretStore) receivedCount() int { return len(v.listAll()) }

func (v *secretStore) listAll() []Secret {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.received
}

func (v *secretStore) setReader(reader account, mode fs.FileMode) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.reader, v.mode, v.hasReader = reader, mode, true
	return writeSecrets(v.dir, reader, mode, v.secrets)
}

// envVariables returns the secrets that the entrypoint gets as "K=V". Later entries win.
func (v *secretStore) envVariables() []string {
	v.mu.Lock()
	defer v.mu.Unlock()
	out := slices.Clone(v.bundled)
	for _, s := range v.secrets {
		if s.Env && validEnvKey.MatchString(s.Name) && bytes.IndexByte(s.Value, 0) < 0 {
			out = append(out, s.Name+"="+string(s.Value))
		}
	}
	return out
}

// writeSecrets makes dir contain exactly these secrets, and replaces each file atomically. It skips
// a secret whose name is not a plain file name, and returns an error for it.
func writeSecrets(dir string, reader account, mode fs.FileMode, secrets []Secret) error {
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

func writeSecret(dir string, reader account, mode fs.FileMode, s Secret) error {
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
