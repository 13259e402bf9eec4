package main

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"charm.land/huh/v2"
	"golang.org/x/term"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/secretprompt"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// keyPath returns the owner's key file: FORM_KEY_FILE, or else the kit's.
func (a *app) keyPath() (path string, c kit.Config, err error) {
	c, err = a.loadKit()
	if p := a.getenv("FORM_KEY_FILE"); p != "" {
		return p, c, err
	}
	return c.KeyPath(a.kitDir()), c, err
}

var openingKey sync.Mutex // held by openKey

// openKey returns the caller's private key. It decrypts the file only once, also for many callers at once:
// each decryption takes a second and much memory.
func (a *app) openKey() (ed25519.PrivateKey, error) {
	openingKey.Lock()
	defer openingKey.Unlock()
	if a.openedKey != nil {
		return a.openedKey, nil
	}
	path, c, err := a.keyPath()
	if err != nil {
		return nil, err
	}
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil, a.missingKeyError(path)
	}
	key, err := a.decryptKey(path, c)
	if err != nil {
		return nil, err
	}
	a.openedKey = key
	return key, nil
}

// decryptKey tries the given password, the key cache and the terminal. PASSWORD may be meant for another program, and
// a password file may be outdated. So only a wrong password in one of form's own variables ends the search.
func (a *app) decryptKey(path string, c kit.Config) (ed25519.PrivateKey, error) {
	key, err := keystore.Load(path, func() ([]byte, error) { return a.findPassword(path, c) })
	isWrong := errors.Is(err, keystore.ErrPassword) && a.getenv("FORM_PASSWORD") == "" && a.getenv("FORM_PASSWORD_FILE") == ""
	if !isWrong && !errors.Is(err, errNoPassword) {
		return key, err
	}
	source := a.passwordFile(path, c)
	if a.getenv("PASSWORD") != "" {
		if stored, err := readPasswordFile(source); err == nil {
			if key, err := keystore.Load(path, func() ([]byte, error) { return []byte(stored), nil }); err == nil {
				return key, nil
			}
		}
		source = "PASSWORD"
	}
	if key := a.cachedKey(path); key != nil {
		return key, nil
	}
	if isWrong && !a.isInteractive() {
		return nil, fmt.Errorf("%w in %s", err, source)
	}
	return a.askForKey(path)
}

func (a *app) missingKeyError(path string) error {
	if a.getenv("FORM_KEY_FILE") != "" {
		return usererr.Errorf(api.ExitNotFound, "FORM_KEY_FILE: %s does not exist", path)
	}
	e := usererr.Errorf(api.ExitNotFound, "there is no key yet (%s)", path)
	return e.Hint("to create one: {form kit init}").Hint("or set FORM_KEY_FILE to an existing key")
}

// ownerFromEnv returns FORM_OWNER, the owner that the caller's device key acts for. It returns the
// zero key if the variable is unset.
func (a *app) ownerFromEnv() (stmt.Key, error) {
	text := a.getenv("FORM_OWNER")
	if text == "" {
		return stmt.Key{}, nil
	}
	k, err := stmt.ParseKey(text)
	if err != nil {
		return k, usererr.Errorf(api.ExitUsage, "FORM_OWNER: %w", err).Hint("set it to the peer ID that {form key show} prints on the owner's machine")
	}
	return k, nil
}

// knownKey returns the caller's public key if the kit names it, and otherwise the zero key.
func (a *app) knownKey(c kit.Config) stmt.Key {
	key, err := stmt.ParseKey(c.Owner)
	if err != nil || a.getenv("FORM_KEY_FILE") != "" { // ownerKey reports an invalid owner
		return stmt.Key{}
	}
	return key
}

// ownKey returns the caller's own public key, which is an owner's or a device's.
func (a *app) ownKey() (stmt.Key, error) {
	if a.getenv("FORM_OWNER") == "" {
		return a.ownerKey()
	}
	key, err := a.openKey()
	if err != nil {
		return stmt.Key{}, err
	}
	return stmt.KeyOf(key), nil
}

// ownerKey returns the owner that the caller is or acts for. It opens the key only if neither
// FORM_OWNER nor the kit names the owner.
func (a *app) ownerKey() (stmt.Key, error) {
	if k, err := a.ownerFromEnv(); err != nil || !k.IsZero() {
		return k, err
	}
	if a.openedKey == nil && a.getenv("FORM_KEY_FILE") == "" {
		c, err := a.loadKit()
		if err != nil {
			return stmt.Key{}, err
		}
		if c.Owner != "" {
			k, err := stmt.ParseKey(c.Owner)
			if err != nil {
				return k, usererr.Errorf(api.ExitUsage, "owner in %s: %w", a.kitDir().File(), err)
			}
			return k, nil
		}
	}
	key, err := a.openKey()
	if err != nil {
		return stmt.Key{}, err
	}
	return stmt.KeyOf(key), nil
}

// passwordBeside returns the file for a password that form generated for a key.
func passwordBeside(key string) string { return key + ".password" }

// passwordFile returns the file that may contain an existing key's password. For the kit's key, the
// file that the kit names comes first; for other keys, the file beside the key does.
func (a *app) passwordFile(path string, c kit.Config) string {
	if named := c.PasswordPath(a.kitDir()); named != "" && path == c.KeyPath(a.kitDir()) {
		return named
	}
	if _, err := os.Stat(passwordBeside(path)); err == nil {
		return passwordBeside(path)
	}
	return c.PasswordPath(a.kitDir())
}

// explainMissingPassword adds the ways back to the key at path, if err means that its password file
// does not exist. Other errors are returned as is.
func (a *app) explainMissingPassword(path string, err error) error {
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	next := "put the file back, or set FORM_PASSWORD"
	if a.getenv("FORM_PASSWORD_FILE") != "" {
		next = "correct or unset FORM_PASSWORD_FILE"
	}
	return usererr.Errorf(api.ExitNotFound, "cannot decrypt %s: %w", path, err).Hint("%s; %s", next, advice.Textf(client.LostPasswordHint))
}

// findPassword returns the password of an existing key. It tries FORM_PASSWORD, FORM_PASSWORD_FILE,
// PASSWORD and the key's password file, and then returns errNoPassword.
func (a *app) findPassword(path string, c kit.Config) ([]byte, error) {
	given, err := a.givenPassword(a.passwordFile(path, c))
	if err != nil || given != "" {
		return []byte(given), a.explainMissingPassword(path, err)
	}
	return nil, errNoPassword
}

var errNoPassword = errors.New("no password given")

const passwordTries = 3

// askForKey decrypts a key with a password from the terminal, and keeps it unlocked for later commands.
func (a *app) askForKey(path string) (ed25519.PrivateKey, error) {
	if !a.isInteractive() {
		return nil, usererr.Errorf(api.ExitNotAllowed, "%s is encrypted, and there is no terminal to ask for its password", path).
			Hint("set FORM_PASSWORD, or set FORM_PASSWORD_FILE to a file that contains the password").
			Hint("or type the password at a terminal first: {form key unlock}").Hint(client.LostPasswordHint)
	}
	lifetime, err := a.keyCacheLifetime()
	if err != nil {
		return nil, err
	}
	cache, cacheErr := a.keyCacheFor(path) // now, because the file may be replaced while the user types
	var key ed25519.PrivateKey
	for tries := 1; ; tries++ {
		key, err = keystore.Load(path, func() (_ []byte, err error) {
			a.typedPassword, err = a.readPassword("password of " + path + ": ")
			return []byte(a.typedPassword), err
		})
		if tries == passwordTries || !errors.Is(err, keystore.ErrPassword) {
			break
		}
		a.p.Warn("wrong password; try again")
	}
	if err != nil || lifetime == 0 {
		return key, err
	}
	if cacheErr == nil {
		cacheErr = startKeyCache(cache.Seal(key, lifetime))
	}
	if cacheErr != nil {
		a.p.Warn("the next command will ask for the password again: %v", cacheErr)
	} else {
		until, layout := time.Now().Add(lifetime), "15:04"
		if until.Day() != time.Now().Day() {
			layout = "15:04 tomorrow"
		}
		a.p.Note("the key stays unlocked until %s; to end that sooner: {form key lock}", until.Format(layout))
	}
	return key, nil
}

// givenPassword returns the password from the environment or from file, or "" if there is none.
func (a *app) givenPassword(file string) (string, error) {
	if p := a.getenv("FORM_PASSWORD"); p != "" {
		return p, nil
	}
	if f := a.getenv("FORM_PASSWORD_FILE"); f != "" {
		file = f
	} else if p := a.getenv("PASSWORD"); p != "" { // last, because it may be meant for another program
		return p, nil
	}
	if file == "" {
		return "", nil
	}
	return readPasswordFile(file)
}

func readPasswordFile(file string) (string, error) {
	b, err := readSmallFile(file)
	if err != nil {
		return "", fmt.Errorf("password file: %w", err)
	}
	p := strings.TrimRight(string(b), "\r\n")
	if p == "" {
		return "", usererr.Errorf(api.ExitUsage, "password file %s is empty", file)
	}
	return p, nil
}

// readSmallFile reads a file of at most 64 KiB.
func readSmallFile(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readLimited(f, file)
}

func readLimited(r io.Reader, name string) ([]byte, error) {
	const most = 64 << 10
	b, err := io.ReadAll(io.LimitReader(r, most+1))
	if err != nil {
		return nil, err
	}
	if len(b) > most {
		return nil, usererr.Errorf(api.ExitUsage, "%s is larger than %d bytes", name, most)
	}
	return b, nil
}

func (a *app) readPassword(prompt string) (string, error) {
	f, ok := a.stdin.(*os.File)
	if !ok {
		return "", usererr.Errorf(api.ExitUsage, "standard input is not a terminal")
	}
	b, err := secretprompt.Ask(f, a.stderr, prompt)
	if err != nil {
		return "", fmt.Errorf("read the password: %w", err)
	}
	return string(b), nil
}

func (a *app) runWizard(ctx context.Context, f *huh.Form) error {
	if screen, ok := a.stderr.(*os.File); ok {
		if _, rows, err := term.GetSize(int(screen.Fd())); err == nil && rows == 0 { // as on a serial line; huh would show no question
			f = f.WithWidth(80).WithHeight(20)
		}
	}
	err := f.WithInput(a.stdin).WithOutput(a.stderr).RunWithContext(ctx)
	if errors.Is(err, huh.ErrUserAborted) {
		return context.Canceled
	}
	return err
}

// keyProtection holds the flags for storing a new key.
type keyProtection struct {
	plain        bool   // --no-password
	passwordFile string // --password-file
	force        bool   // replace existing files
	lacksFlags   bool   // the command has none of these flags, so no hint may name them
}

// newPassword returns the password for a new key, or "" with p.plain. If none is given and it
// cannot ask, it generates one and writes it to the file beside. That file may belong to another
// key, so replacing it needs p.force.
func (a *app) newPassword(p keyProtection, beside string) (password, file string, err error) {
	if p.plain {
		return "", "", nil
	}
	if p.passwordFile != "" {
		if password, err = readPasswordFile(p.passwordFile); err != nil {
			return "", "", err
		}
		file, err = filepath.Abs(p.passwordFile)
		return password, file, err
	}
	if password, err = a.givenPassword(""); err != nil || password != "" {
		return password, "", err
	}
	if a.isInteractive() && !a.assumeYes {
		return a.askNewPassword()
	}
	if _, err := os.Lstat(beside); err == nil && p.lacksFlags {
		return "", "", usererr.Errorf(api.ExitFailed, "a password file already exists: %s", beside).
			Hint("give the new key its own password with FORM_PASSWORD").Hint("or delete the file, if no key needs it any more")
	} else if err == nil && !p.force {
		return "", "", usererr.Errorf(api.ExitFailed, "a password file already exists: %s", beside).
			Hint("give the new key its own password with FORM_PASSWORD or --password-file").Hint("use --force to replace the file, if no key needs it any more")
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", "", err
	}
	password = rand.Text() // at least 128 random bits
	if err := kit.WriteFile(beside, []byte(password+"\n")); err != nil {
		return "", "", err
	}
	hint := "\nhint: to choose your own, use FORM_PASSWORD or --password-file; for none, use --no-password"
	if p.lacksFlags {
		hint = ""
	}
	a.p.Note("no password was given, so form wrote a random one to %s%s", beside, hint)
	return password, beside, nil
}

// retirePasswordFile renames the file beside a key if it has another password than the key's new one.
func (a *app) retirePasswordFile(key, password string) {
	file := passwordBeside(key)
	if former, err := readPasswordFile(file); err != nil || former == password || password == "" {
		return // form would not read it, or it is right
	}
	if err := os.Rename(file, file+".old"); err != nil { // the new key is written, so its kit and its words must follow
		a.p.Warn("%s still has the former key's password: %v", file, err)
		return
	}
	a.p.Note("the former key's password is now in %s.old", file)
}

func (a *app) askNewPassword() (password, file string, err error) {
	for {
		first, err := a.readPassword("new password for the key that signs your apps (at least 8 characters): ")
		if err != nil {
			return "", "", err
		}
		if len(first) < 8 {
			a.p.Warn("the password is shorter than 8 characters")
			continue
		}
		again, err := a.readPassword("repeat the password: ")
		if err != nil {
			return "", "", err
		}
		if first == again {
			return first, "", nil
		}
		a.p.Warn("the passwords do not match")
	}
}

// keyNeedsPrompt reports whether openKey would ask for a password.
func (a *app) keyNeedsPrompt() bool {
	path, c, err := a.keyPath()
	if err != nil || a.openedKey != nil || !a.isInteractive() {
		return false
	}
	if given, err := a.givenPassword(a.passwordFile(path, c)); err != nil || given != "" {
		return false
	}
	_, err = keystore.Load(path, func() ([]byte, error) { return nil, errNoPassword })
	return errors.Is(err, errNoPassword) && a.cachedKey(path) == nil
}

// openKeyForBackups is openKey for a command that decrypts a backup, which a limited key cannot do.
func (a *app) openKeyForBackups() (ed25519.PrivateKey, error) {
	owner, err := a.ownerFromEnv()
	if err != nil {
		return nil, err
	}
	key, err := a.openKey()
	if err == nil && !owner.IsZero() && owner != stmt.KeyOf(key) {
		return nil, usererr.Errorf(api.ExitNotAllowed, "only the owner's own key can decrypt a backup, and this is a limited key").
			Hint("use the owner's key: set --config or FORM_KEY_FILE, and unset FORM_OWNER")
	}
	return key, err
}
