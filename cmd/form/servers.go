package main

import (
	"context"
	"crypto/ed25519"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/servers"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// loginOptions are the flags of the commands that log in to a server.
type loginOptions struct {
	identity, sudoPasswordFile string
	dryRun, yes                bool
}

const sshFlagUsage = "the node's server as [USER@]HOST[:PORT] (default: as it was named to form node add)"

func (o *loginOptions) addLoginFlags(f *pflag.FlagSet) {
	f.StringVarP(&o.identity, "identity", "i", "", "private key for ssh (default: from ssh's configuration or agent)")
	f.StringVar(&o.sudoPasswordFile, "sudo-password-file", "", "file with the password for sudo on the server (default: ask if sudo does)")
}

func (o *loginOptions) addFlags(f *pflag.FlagSet) {
	o.addLoginFlags(f)
	f.BoolVar(&o.dryRun, "dry-run", false, "only check, and list what would change")
	f.BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
}

// target parses a server's name. For "" it returns only the identity.
func (o loginOptions) target(text string) (t rootshell.Target, err error) {
	if text != "" {
		if t, err = rootshell.ParseTarget(text); err != nil {
			return t, err
		}
	}
	if o.identity == "" {
		return t, nil
	}
	if _, err := os.Stat(o.identity); err != nil {
		return t, err
	}
	t.Identity, err = filepath.Abs(o.identity)
	return t, err
}

// laptop connects package servers to the kit and the terminal. server is for prompts.
func (a *app) laptop(o loginOptions, server rootshell.Target) (l servers.Laptop, err error) {
	if a.getenv("FORM_OWNER") != "" {
		return l, usererr.Errorf(api.ExitNotAllowed, "a limited key cannot add, drain or remove nodes").
			Hint("use the owner's key: set --config or FORM_KEY_FILE, and unset FORM_OWNER")
	}
	password := ""
	if o.sudoPasswordFile != "" {
		if password, err = readPasswordFile(o.sudoPasswordFile); err != nil {
			return l, err
		}
	}
	ask := func(attempt int) (string, error) {
		switch {
		case password != "" && attempt == 1:
			return password, nil
		case password != "":
			return "", usererr.Errorf(api.ExitNotAllowed, "sudo on %s refuses the password in %s", server, o.sudoPasswordFile).Hint("correct the file")
		case !a.isInteractive():
			return "", usererr.Errorf(api.ExitNotAllowed, "sudo on %s wants a password, and there is no terminal to ask for it", server).
				Hint("name a file that has it with --sudo-password-file, or log in as root")
		case attempt > 1:
			a.p.Warn("sudo refuses that password")
		}
		return a.readPassword("password for sudo on " + server.String() + ": ")
	}
	return servers.Laptop{
		Kit: serversKit{a}, Book: servers.Book(a.kitDir().Servers()), Store: a.packStore(), Release: download.Own(a.getenv, a.kitDir().Cache),
		Login: rootshell.Config{MayAsk: a.isInteractive(), Password: ask},
	}, nil
}

// ensureKey creates the kit if it has no key. Without a terminal the recovery words go to a file, because
// standard error may be a public log, or nothing.
func (a *app) ensureKey(assumeYes bool) error {
	if key, err := (serversKit{a}).Key(); key != nil || err != nil {
		return err
	}
	path, c, err := a.keyPath()
	if err != nil {
		return err
	}
	words, key, err := generateKey(24)
	if err != nil {
		return err
	}
	file := filepath.Join(a.kitDir().Config, "recovery-words")
	if !a.p.HasTerminal() {
		if _, err := os.Lstat(file); err == nil {
			file += "-" + stmt.KeyOf(key).String() // the old words may be all that is left of a key
		}
		if err := kit.WriteFile(file, []byte(words+"\n")); err != nil {
			return err
		}
	}
	a.assumeYes = assumeYes
	a.p.Note("creating your key in %s", a.kitDir().Config)
	if err := a.storeKey(path, key, keyProtection{lacksFlags: true}, &c); err != nil {
		return err
	}
	if a.p.HasTerminal() {
		a.showRecoveryWords(words)
	} else {
		a.p.Warn("the recovery words of your new key are in %s; only they bring back your apps and your network\nhint: write them down, and delete the file", file)
	}
	return nil
}

// serversKit implements servers.Kit.
type serversKit struct{ a *app }

func (k serversKit) Key() (ed25519.PrivateKey, error) {
	path, _, err := k.a.keyPath()
	if _, statErr := os.Stat(path); err != nil || errors.Is(statErr, fs.ErrNotExist) && k.a.getenv("FORM_KEY_FILE") == "" {
		return nil, err
	}
	return k.a.openKey()
}

func (k serversKit) Network() (*stmt.Ticket, bool, error) {
	route, err := k.a.findRoute()
	if err != nil {
		return nil, false, err
	}
	_, statErr := os.Stat(route.Socket)
	isChosen := route.Socket != config.DefaultSocket(config.HostEnv())
	return route.Ticket, route.Ticket != nil || len(route.Peers) > 0 || isChosen || statErr == nil, nil
}

func (k serversKit) Dial(ctx context.Context, t *stmt.Ticket) (*client.Client, error) {
	if t != nil {
		return k.a.dialRoute(ctx, swarm.Route{Peers: t.Bootstrap, Ticket: t, IsExact: true})
	}
	route, err := k.a.findRoute()
	if err != nil {
		return nil, err
	}
	return k.a.dialRoute(ctx, route)
}

// SaveTicket leaves the kit alone if a flag or a variable has named another network than the kit's.
func (k serversKit) SaveTicket(t *stmt.Ticket) error {
	c, err := k.a.loadKit()
	if err != nil {
		return err
	}
	if from, _ := k.a.ticketText(c); c.Ticket != "" && from != k.a.kitDir().File() {
		return nil
	}
	c.Ticket = ""
	if t != nil {
		c.Ticket = t.String()
	}
	return kit.Save(k.a.kitDir(), c)
}
