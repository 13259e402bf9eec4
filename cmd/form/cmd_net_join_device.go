package main

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/shellword"
)

// joinLaunch returns the configuration for the interface, and if wanted the addresses of more nodes.
// The interface has its own device, because the mesh agent uses the other one. Registering the
// device needs the owner's key; after that, root connects with the device's key.
func (a *app) joinLaunch(ctx context.Context, withNodes bool) (l meshAgentLaunch, nodes []string, err error) {
	if a.getenv("SUDO_USER") != "" && a.hasNoKitOrKey() {
		return l, nil, usererr.Errorf(api.ExitNotFound, "root has no kit in %s", a.kitDir().Config).
			Hint("run the command without sudo; it asks for root when it needs it")
	}
	w, err := a.findRoute()
	if err != nil {
		return l, nil, err
	}
	do := func(c *client.Client) error {
		d, err := a.ensureInterfaceDevice(ctx, c)
		if err != nil {
			return err
		}
		l = newMeshAgentLaunch(swarm.Route{Socket: w.Socket, Peers: w.Peers}, d) // a device needs no ticket
		if withNodes {
			nodes, err = swarm.ListEntries(ctx, c.API(), d.owner, w.Peers)
		}
		return err
	}
	if key, keyErr := kit.LoadDevice(a.kitDir().Interface()); os.Geteuid() == 0 && keyErr == nil {
		err := a.withDevice(ctx, w, key, do)
		if code := client.Code(err); code != codes.NotDevice && code != codes.OwnerUnknown {
			return l, nodes, err
		}
	}
	err = a.withSwarm(ctx, do)
	return l, nodes, err
}

func (a *app) withDevice(ctx context.Context, w swarm.Route, key ed25519.PrivateKey, f func(*client.Client) error) error {
	owner, err := a.ownerKey()
	if err != nil {
		return err
	}
	c, err := client.Dial(ctx, client.Config{Route: w, Key: func() (ed25519.PrivateKey, error) { return key, nil }, ActsFor: owner, Logger: a.logger()})
	if err != nil {
		return err
	}
	err = f(c)
	closeKeepingError(c, &err)
	return err
}

// loadInterfaceDevice returns the device of this machine's interface. If there is none, the error
// wraps fs.ErrNotExist.
func (a *app) loadInterfaceDevice(ctx context.Context, c *client.Client) (d ownDevice, err error) {
	if d.owner, err = a.ownerKey(); err != nil {
		return d, err
	}
	if d.network, d.Settings, err = c.NetworkSettings(ctx); err != nil {
		return d, err
	}
	if d.key, err = kit.LoadDevice(a.kitDir().Interface()); err != nil {
		return d, err
	}
	d.mesh, err = kit.MeshKey(d.key)
	return d, err
}

// ensureInterfaceDevice returns the interface's device. It creates and registers one if there is
// none, or if the owner has revoked it.
func (a *app) ensureInterfaceDevice(ctx context.Context, c *client.Client) (ownDevice, error) {
	d, err := a.registerInterfaceDevice(ctx, c)
	if !errors.Is(err, stmt.ErrInvalid) {
		return d, err
	}
	a.p.Note("the device %s was revoked, so this machine joins as a new device", stmt.KeyOf(d.key))
	if err := os.Remove(a.kitDir().Interface()); err != nil {
		return d, err
	}
	return a.registerInterfaceDevice(ctx, c)
}

func (a *app) registerInterfaceDevice(ctx context.Context, c *client.Client) (ownDevice, error) {
	d, err := a.loadInterfaceDevice(ctx, c)
	if errors.Is(err, fs.ErrNotExist) && d.network != (stmt.NetworkID{}) {
		d.key, _, err = kit.LoadOrCreateDevice(a.kitDir().Interface())
		if err == nil {
			d.mesh, err = kit.MeshKey(d.key)
		}
		if err == nil {
			err = chownLikeDir(a.kitDir().Interface(), a.kitDir().Config)
		}
	}
	if err != nil {
		return d, err
	}
	if listed, err := isRegistered(ctx, c, d); listed || err != nil {
		return d, err
	}
	signer, err := a.openKey()
	if err != nil {
		return d, err
	}
	d.delegated = stmt.KeyOf(signer) != d.owner
	name := deviceName(os.Hostname)
	if name != "" {
		name += "-net"
	}
	return d, a.registerDevice(ctx, c, d, name)
}

// isRegistered reports whether the owner has registered the device, according to the node. A false
// answer can only keep the interface from working.
func isRegistered(ctx context.Context, c *client.Client, d ownDevice) (bool, error) {
	raws, err := c.API().OwnerStatements(ctx, d.owner)
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(client.ViewOf(d.network, stmt.Key{}, raws).Devices(d.owner), func(o crdt.Device) bool {
		return o.Key == stmt.KeyOf(d.key) && o.MeshKey == stmt.Key(d.mesh.PublicKey())
	}), nil
}

// chownLikeDir gives a file that root created in a user's folder to that user.
func chownLikeDir(file, dir string) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	if !ok || os.Geteuid() != 0 || owner.Uid == 0 {
		return nil
	}
	return os.Lchown(file, int(owner.Uid), int(owner.Gid))
}

// runAsRoot runs form with args through sudo, if mayAsk is set and sudo can ask for a password.
// Otherwise its error names the command. Root gets the owner and the route of l, which may be nil,
// because sudo drops the environment.
func (a *app) runAsRoot(ctx context.Context, l *meshAgentLaunch, mayAsk bool, args []string) error {
	argv, err := a.selfCommand()
	if err != nil {
		return err
	}
	if l != nil {
		if k, err := a.loadKit(); err != nil || k.Owner != l.Owner.String() {
			argv = append([]string{"env", "FORM_OWNER=" + l.Owner.String()}, argv...)
		}
		if a.client.IsLocal() {
			argv = append(argv, "--api", "unix://"+l.Socket)
		} else {
			for _, p := range l.Peers {
				argv = append(argv, "--peer", p)
			}
		}
	}
	if a.p.JSON {
		argv = append(argv, "--json")
	}
	words := slices.Clone(argv)
	for i, w := range words {
		words[i] = shellword.Quote(w)
	}
	if _, err := exec.LookPath("sudo"); err != nil || !mayAsk || !a.isInteractive() {
		return usererr.Errorf(api.ExitNotAllowed, "managing a network interface needs root").Hint("sudo %s", strings.Join(append(words, args...), " "))
	}
	a.p.Note("managing a network interface needs root, so form runs itself with sudo")
	cmd := exec.CommandContext(ctx, "sudo", append(argv, args...)...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // sudo passes it on
	cmd.Stdin, cmd.Stdout, cmd.Stderr = a.stdin, a.stdout, a.stderr
	err = cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() > 0 {
		return usererr.ExitStatus(exit.ExitCode())
	}
	if err != nil {
		return fmt.Errorf("sudo: %w", err)
	}
	return nil
}
