package main

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unicode"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

func newKeyCommand(a *app) *cobra.Command {
	return newGroupCommand("key", "manage the owner's key and devices", newKeyNewCommand(a), newKeyImportCommand(a), newKeyShowCommand(a),
		newKeyLockCommand(a), newKeyUnlockCommand(a), newKeyCacheCommand(a), newKeyDelegateCommand(a),
		newGroupCommand("device", "manage the keys that act for the owner", newKeyDeviceAddCommand(a), newKeyDeviceLsCommand(a), newKeyDeviceRmCommand(a)))
}

type keyOptions struct {
	keyProtection
	out   string
	words int
	yes   bool
	bytes bool // do not normalize the passphrase
}

func (o *keyOptions) addFlags(f *pflag.FlagSet) {
	f.StringVar(&o.out, "out", "", "the key file to write (default: the kit's)")
	f.StringVar(&o.passwordFile, "password-file", "", "read the key's password from this file")
	f.BoolVar(&o.plain, "no-password", false, "do not encrypt the key")
	f.BoolVar(&o.force, "force", false, "replace an existing key; only its recovery words can bring it back")
	f.BoolVarP(&o.yes, "yes", "y", false, "ask no questions")
}

func newKeyNewCommand(a *app) *cobra.Command {
	var o keyOptions
	c := &cobra.Command{
		Use: "new", Short: "create an owner's key",
		Long: `Creates a key, shows its recovery words once on stderr, and prints its peer ID and public
key. Write the words down: they are the only way to recover the key.`,
		Args: noArgs(),
		RunE: func(*cobra.Command, []string) error { return a.runKeyNew(o) },
	}
	o.addFlags(c.Flags())
	c.Flags().IntVar(&o.words, "words", 24, "number of recovery words: 12 or 24")
	return c
}

func newKeyImportCommand(a *app) *cobra.Command {
	var o keyOptions
	c := &cobra.Command{
		Use: "import [FILE]", Short: "restore an owner's key from its recovery words",
		Long: `Reads 12 or 24 recovery words, or a seed of 64 hexadecimal digits, from FILE or standard
input, and writes the key. The words may be numbered, as form prints them. If they had a
passphrase, set FORM_PASSPHRASE. Afterwards form ls shows the key's instances again.

Unicode can encode a letter such as ü in two ways. Both give the same key, as BIP-39
requires. Early versions of form did not normalize the passphrase, and derived a different
key from some passphrases; --passphrase-bytes recovers such a key.`,
		Args: argsBetween(0, 1, "at most one FILE"),
		RunE: func(_ *cobra.Command, args []string) error {
			file := argOr(args, 0, "-")
			return a.runKeyImport(file, o)
		},
	}
	o.addFlags(c.Flags())
	c.Flags().BoolVar(&o.bytes, "passphrase-bytes", false, "use FORM_PASSPHRASE byte for byte, as early versions of form did")
	return c
}

func newKeyShowCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "show", Short: "print the owner's peer ID and public key", Args: noArgs(),
		RunE: func(*cobra.Command, []string) error {
			k, err := a.ownKey()
			if err != nil {
				return err
			}
			return a.answerKey(k, "")
		},
	}
}

func (a *app) runKeyNew(o keyOptions) error {
	a.assumeYes = o.yes
	path, own, err := a.newKeyPath(o)
	if err != nil {
		return err
	}
	words, key, err := generateKey(o.words)
	if err != nil {
		return err
	}
	if err := a.storeKey(path, key, o.keyProtection, own); err != nil {
		return err
	}
	a.showRecoveryWords(words)
	return a.answerKey(stmt.KeyOf(key), path)
}

func (a *app) runKeyImport(file string, o keyOptions) error {
	a.assumeYes = o.yes
	path, own, err := a.newKeyPath(o)
	if err != nil {
		return err
	}
	words, err := a.readWords(file)
	if err != nil {
		return err
	}
	var key ed25519.PrivateKey
	if o.bytes {
		key, err = a.keyFromBytes(words)
	} else {
		key, err = a.keyFromWords(words, o.legacyImportFlags(file))
	}
	if err != nil {
		return err
	}
	if err := a.storeKey(path, key, o.keyProtection, own); err != nil {
		return err
	}
	return a.answerKey(stmt.KeyOf(key), path)
}

// generateKey returns n recovery words and the key derived from them.
func generateKey(n int) (words string, key ed25519.PrivateKey, err error) {
	if n != 12 && n != 24 {
		return "", nil, usererr.Errorf(api.ExitUsage, "--words: %d is neither 12 nor 24", n)
	}
	if words, err = keystore.NewMnemonic(n); err != nil {
		return "", nil, err
	}
	key, err = keystore.FromMnemonic(words, "")
	return words, key, err
}

// legacyImportFlags returns the flags and the argument with which form key import reads and writes the same files.
func (o keyOptions) legacyImportFlags(file string) (words []string) {
	if o.out != "" {
		words = append(words, "--out", o.out)
	}
	if file != "-" {
		words = append(words, file)
	}
	return words
}

// keyFromWords derives the key from the words and FORM_PASSPHRASE. If early versions of form derived a
// different key from the same input, it warns and names the command, with flags, that gets that key.
func (a *app) keyFromWords(words string, flags []string) (ed25519.PrivateKey, error) {
	passphrase := a.getenv("FORM_PASSPHRASE")
	key, err := keystore.Import(words, passphrase)
	if err != nil {
		return nil, explainBadWords(err)
	}
	if keystore.IsNormalized(passphrase) {
		return key, nil
	}
	first, err := keystore.ImportUnnormalized(words, passphrase)
	if err != nil {
		return nil, explainBadWords(err)
	}
	a.p.Warn("the passphrase has letters that early versions of form encoded differently.\n"+
		"They derived the key %s from it; this version derives %s.\n"+
		"If your instances belong to the first key, run: {form key import --passphrase-bytes --force %s}", stmt.KeyOf(first), stmt.KeyOf(key), flags)
	return key, nil
}

// keyFromBytes is keyFromWords without normalizing the passphrase.
func (a *app) keyFromBytes(words string) (ed25519.PrivateKey, error) {
	key, err := keystore.ImportUnnormalized(words, a.getenv("FORM_PASSPHRASE"))
	if err != nil {
		return nil, explainBadWords(err)
	}
	return key, nil
}

func explainBadWords(err error) error {
	return usererr.Errorf(api.ExitUsage, "%w", err).Hint("enter the 12 or 24 English words in order, separated by spaces, or a seed of 64 hexadecimal digits")
}

func (a *app) readWords(file string) (string, error) {
	if file != "-" {
		b, err := readSmallFile(file)
		return strings.Join(strings.Fields(string(b)), " "), err
	}
	if a.isInteractive() {
		return promptForWords(a.readPassword)
	}
	b, err := readLimited(a.stdin, "standard input")
	return strings.Join(strings.Fields(string(b)), " "), err
}

// promptForWords reads recovery words or a seed with readLine. If the first line is not the whole
// input, it reads on until the 24th word or an empty line. It must not stop at the 12th: the rest
// of a pasted block would reach the shell.
func promptForWords(readLine func(prompt string) (string, error)) (string, error) {
	text, prompt := "", "the 12 or 24 recovery words (not shown): "
	for n := 0; ; n++ {
		line, err := readLine(prompt)
		if err != nil {
			return "", err
		}
		first, empty := text == "", strings.TrimSpace(line) == ""
		text = strings.TrimSpace(text + " " + line)
		words := len(strings.FieldsFunc(text, func(r rune) bool { return !unicode.IsLetter(r) }))
		isSeed := len(text) == 2*ed25519.SeedSize && len(strings.Fields(text)) == 1
		if empty && n > 0 || words >= 24 || first && (words >= 12 || isSeed) {
			return text, nil
		}
		prompt = "more words, or an empty line to finish: "
	}
}

// newKeyPath returns the file for a new key. own is the kit's configuration if the key will be the
// kit's, and otherwise nil.
func (a *app) newKeyPath(o keyOptions) (path string, own *kit.Config, err error) {
	path, c, err := a.keyPath()
	if err != nil {
		return "", nil, err
	}
	if o.out != "" {
		path = o.out
	} else if a.getenv("FORM_KEY_FILE") == "" {
		own = &c
	}
	_, err = os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return path, own, nil
	case err != nil:
		return "", nil, err
	case !o.force:
		return "", nil, usererr.Errorf(api.ExitFailed, "a key already exists: %s", path).
			Hint("use --out to write another file").Hint("use --force to replace the key, if you have its recovery words")
	}
	return path, own, nil
}

// storeKey writes a key. If c is not nil, the key is the kit's: storeKey then also updates and
// saves c, and writes the derived SSH key.
func (a *app) storeKey(path string, key ed25519.PrivateKey, p keyProtection, c *kit.Config) error {
	password, file, err := a.newPassword(p, passwordBeside(path))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("key: %w", err)
	}
	if err := keystore.Save(path, key, []byte(password)); err != nil {
		return err
	}
	a.retirePasswordFile(path, password)
	if c == nil {
		return nil
	}
	a.openedKey = key
	c.Owner, c.PasswordFile = stmt.KeyOf(key).String(), file
	if err := kit.Save(a.kitDir(), *c); err != nil {
		return err
	}
	return kit.WriteSSHKey(a.kitDir().SSHKey(), key)
}

func (a *app) showRecoveryWords(words string) {
	var b strings.Builder
	b.WriteString("The recovery words of the new key. Write them down now: they are shown only once, and\nlost words cannot be recovered by anyone.\n\n")
	for i, w := range strings.Fields(words) {
		fmt.Fprintf(&b, "%4d %-10s", i+1, w)
		if i%6 == 5 {
			b.WriteString("\n")
		}
	}
	a.p.Raw(b.String())
}

func (a *app) answerKey(k stmt.Key, path string) error {
	v := struct {
		PeerID    string `json:"peer_id"`
		PublicKey string `json:"public_key"` // hex
		File      string `json:"file,omitempty"`
	}{k.String(), fmt.Sprintf("%x", k[:]), path}
	return a.p.PrintResult(v, func(w io.Writer) {
		cli.Pairs(w, [2]string{"peer ID", v.PeerID}, [2]string{"public key", v.PublicKey}, [2]string{"file", v.File})
	})
}

func newKeyDelegateCommand(a *app) *cobra.Command {
	remove := false
	c := &cobra.Command{
		Use: "delegate INSTANCE KEY", Short: "let another key change an instance",
		Long: `Makes KEY a delegate of INSTANCE. A delegate may scale, stop, start, restart and update the
instance. It cannot delete the instance, read or set its secrets, name other delegates, or
change its partition contract or voters. The delegation lasts until you use --remove or
revoke the key with form key device rm.

A delegate that is also one of your devices (form key device add) connects by setting
FORM_KEY_FILE and FORM_OWNER.`,
		Args: argsBetween(2, 2, "an INSTANCE and a KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			key, err := parseDeviceKey(args[1])
			if err != nil {
				return err
			}
			done := "delegated"
			if remove {
				done = "delegate removed"
			}
			return a.changeInstances(cmd.Context(), args[:1], done, "", false,
				func(ctx context.Context, c *client.Client, i api.Instance) error {
					return admin.Delegate(ctx, c, i, key, !remove)
				})
		},
	}
	c.Flags().BoolVar(&remove, "remove", false, "remove the delegate")
	return c
}
