package nodekeys

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// Credential is the name of the systemd credential with the password.
const Credential = "formd.password"

// Off, in place of a password file, means that there is no password, whatever the environment says.
const Off = "off"

const maxPassword = 64 << 10

// Password opens a node's keys. The zero value is no password. Printing it shows only its source.
type Password struct {
	Source string // such as "the variable PASSWORD"
	text   []byte
}

// NewPassword returns a password from source. An empty text gives none.
func NewPassword(text []byte, source string) Password { return Password{source, text} }

// IsSet reports whether there is a password.
func (p Password) IsSet() bool { return len(p.text) > 0 }

// Format prints the source.
func (p Password) Format(f fmt.State, _ rune) { fmt.Fprint(f, p.Source) }

// FindPassword returns the first password of: file, the systemd credential, FORMD_PASSWORD and PASSWORD.
// A file that is named must not be empty. It may be missing only if another source has a password, as in a
// container that mounts only the settings. So a mistake does not leave keys plain.
//
// PASSWORD also opens form's key, so a user may have it set without thinking of formd. It counts all the same:
// ignoring it would silently leave keys plain that another user believes encrypted.
func FindPassword(file string, getenv func(string) string) (Password, error) {
	if file == Off {
		return Password{}, nil
	}
	if file != "" {
		p, err := ReadPassword(file)
		if errors.Is(err, fs.ErrNotExist) {
			if other, err := FindPassword("", getenv); other.IsSet() {
				return other, err
			}
		}
		return p, err
	}
	if dir := getenv("CREDENTIALS_DIRECTORY"); dir != "" {
		if p, err := ReadPassword(filepath.Join(dir, Credential)); !errors.Is(err, fs.ErrNotExist) {
			return p, err
		}
	}
	for _, name := range []string{"FORMD_PASSWORD", "PASSWORD"} {
		if text := getenv(name); text != "" {
			return Password{"the variable " + name, []byte(text)}, nil
		}
	}
	return Password{}, nil
}

// ReadPassword reads a file as form does: line ends at its end are not part of the password.
func ReadPassword(file string) (Password, error) {
	f, err := os.Open(file)
	if err != nil {
		return Password{}, fmt.Errorf("password file: %w", err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxPassword+1))
	switch text := bytes.TrimRight(b, "\r\n"); {
	case err != nil:
		return Password{}, fmt.Errorf("password file: %w", err)
	case len(text) == 0 || len(b) > maxPassword:
		return Password{}, fmt.Errorf("password file %s is empty, or larger than %d bytes", file, maxPassword)
	default:
		return Password{"the file " + file, text}, nil
	}
}

// ClearEnvironment removes passwords from this process's environment, so that no child inherits them.
// FORM_PASSWORD is form's, and is often the same.
func ClearEnvironment() error {
	var err error
	for _, name := range []string{"FORMD_PASSWORD", "PASSWORD", "FORM_PASSWORD", "CREDENTIALS_DIRECTORY"} {
		err = errors.Join(err, os.Unsetenv(name))
	}
	return err
}
