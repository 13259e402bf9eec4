package main

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodekeys"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/secretprompt"
	"github.com/formthefog/formation/cmd/internal/protocol/tree"
	"github.com/formthefog/formation/fogvm/vmhost/keeper"
)

// keyCommand is formd key encrypt and formd key decrypt.
type keyCommand struct {
	stdout, stderr                      io.Writer
	config, data, passwordFile, newFile string
}

func newKeyCommand(stdout, stderr io.Writer) *cobra.Command {
	k := &keyCommand{stdout: stdout, stderr: stderr}
	cmd := &cobra.Command{Use: "key", Short: "Set, change or remove the password of the node's keys"}
	f := cmd.PersistentFlags()
	f.StringVar(&k.config, "config", "", "configuration file")
	f.StringVar(&k.data, "data", "", "data directory of the node (default: that of formd run)")
	f.StringVar(&k.passwordFile, "password-file", "", "file with the present password (default: that of formd run)")
	encrypt := &cobra.Command{
		Use: "encrypt", Short: "Encrypt node.key and root.key, or change their password", Args: noArgs,
		Long: `Encrypts node.key and root.key. The new password comes from --new-password-file, or else from a
question on the terminal, or else it is the one that formd run would use. formd may keep
running, and needs the new password at its next start. If the command is interrupted, repeat it.`,
		RunE: func(*cobra.Command, []string) error { return k.run(true) },
	}
	encrypt.Flags().StringVar(&k.newFile, "new-password-file", "", "file with the new password")
	cmd.AddCommand(encrypt, &cobra.Command{
		Use: "decrypt", Short: "Store node.key and root.key without a password", Args: noArgs,
		RunE: func(*cobra.Command, []string) error { return k.run(false) },
	})
	return tree.Group(cmd)
}

func (k *keyCommand) run(encrypt bool) error {
	if err := keeper.NoCore(); err != nil {
		return err
	}
	env := config.HostEnv()
	c, err := config.Default(env), error(nil)
	if path := config.FindFile(k.config, env); path != "" {
		if c, err = config.Load(path, c); err != nil {
			return usageProblem(err)
		}
	}
	if k.data != "" {
		c.Data = k.data
	}
	if k.passwordFile != "" {
		c.PasswordFile = k.passwordFile
	}
	old, err := identity.FindPassword(c.PasswordFile)
	if err != nil {
		return err
	}
	var next nodekeys.Password
	if encrypt {
		if next, err = k.newPassword(old); err != nil {
			return err
		}
	}
	keys, err := k.openKeys(c.Data, old, next)
	if err != nil {
		return err
	}
	for _, p := range keys {
		if err := nodekeys.Rewrite(p.path, p.key, next); err != nil {
			return err
		}
		fmt.Fprintln(k.stdout, p.path)
	}
	switch {
	case encrypt:
		fmt.Fprintln(k.stderr, "formd: the keys are encrypted; give formd this password at its next start, with password-file or FORMD_PASSWORD")
	case old.IsSet():
		fmt.Fprintf(k.stderr, "formd: the keys are plain; a start with the password in %s would encrypt them again, unless you set password-file = \"off\"\n", old)
	}
	return nil
}

type openKey struct {
	path string
	key  ed25519.PrivateKey
}

// openKeys reads all keys of a data folder. Each may have either password, so that the command can
// finish a change that was interrupted.
func (k *keyCommand) openKeys(data string, old, next nodekeys.Password) (keys []openKey, err error) {
	for _, name := range []string{nodekeys.Node, nodekeys.Root} {
		path := filepath.Join(data, name)
		key, _, err := nodekeys.Load(path, old)
		if errors.Is(err, nodekeys.ErrNoPassword) || errors.Is(err, keystore.ErrPassword) {
			if again, _, nerr := nodekeys.Load(path, next); nerr == nil {
				key, err = again, nil
			} else if term.IsTerminal(int(os.Stdin.Fd())) {
				typed, aerr := k.ask("present password of " + path + ": ")
				if aerr != nil {
					return nil, aerr
				}
				old = nodekeys.NewPassword(typed, "your answer")
				key, _, err = nodekeys.Load(path, old)
			}
		}
		if err == nil {
			keys = append(keys, openKey{path, key})
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, identity.KeyProblem(path, old, err)
		}
	}
	if len(keys) == 0 {
		return nil, api.Problemf(api.ExitNotFound, "%s has no key", data).WithHint("name the node's data directory with --data")
	}
	return keys, nil
}

func (k *keyCommand) newPassword(configured nodekeys.Password) (nodekeys.Password, error) {
	switch {
	case k.newFile != "":
		p, err := nodekeys.ReadPassword(k.newFile)
		if err != nil {
			return p, api.Problemf(api.ExitUsage, "%v", err).WithHint("write the new password into that file")
		}
		return p, nil
	case term.IsTerminal(int(os.Stdin.Fd())):
		first, err := k.ask("new password: ")
		if err != nil {
			return nodekeys.Password{}, err
		}
		again, err := k.ask("repeat it: ")
		if err == nil && (len(first) == 0 || !bytes.Equal(first, again)) {
			err = api.Problemf(api.ExitUsage, "the passwords are empty, or differ").WithHint("run the command again")
		}
		return nodekeys.NewPassword(first, "your answer"), err
	case !configured.IsSet():
		return configured, api.Problemf(api.ExitUsage, "no password was given").WithHint("name a file that has it with --new-password-file")
	}
	return configured, nil
}

func (k *keyCommand) ask(question string) ([]byte, error) {
	return secretprompt.Ask(os.Stdin, k.stderr, question)
}
