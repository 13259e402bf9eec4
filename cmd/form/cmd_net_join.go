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
	"syscall"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/kit"
	"github.com/formthefog/formation/cmd/internal/agent"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// joinDir contains the sockets and state of form net join. Only root can read it.
const joinDir = "/run/form"

// maxInterfaceName is in bytes.
const maxInterfaceName = 15

type joinOptions struct {
	name   string
	detach bool
	noDNS  bool

	incoming bool
}

func newNetJoinCommand(a *app) *cobra.Command {
	o := joinOptions{name: "form0"}
	c := &cobra.Command{
		Use: "join", Short: "give this machine an interface on the mesh",
		Long: `Creates a network interface whose peers are your replicas. Every program on this machine can
then reach them by address or by name (NAME.dev.formation.cloud). Replicas cannot open
connections to this machine unless you add --incoming.

The command runs in the foreground, which suits a service manager, and undoes its changes when
it exits. With --detach it runs in the background until form net leave.

The interface needs root. Without root, the command registers this machine's device with your
key, and prints a sudo command that does not need your key.`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkInterface(o.name); err != nil {
				return err
			}
			return a.runNetJoin(cmd.Context(), o)
		},
	}
	o.addFlags(c)
	c.Flags().BoolVar(&o.detach, "detach", false, "run in the background")
	return c
}

func (o *joinOptions) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&o.name, "interface", o.name, "name of the interface")
	c.Flags().BoolVar(&o.incoming, "incoming", false, "let your replicas, and the operators of their hosts, open connections to this machine")
	c.Flags().BoolVar(&o.noDNS, "no-dns", false, "do not configure this machine's DNS resolver")
}

func (o joinOptions) boolFlags() (flags []string) {
	if o.incoming {
		flags = append(flags, "--incoming")
	}
	if o.noDNS {
		flags = append(flags, "--no-dns")
	}
	return flags
}

func checkInterface(name string) error {
	ok := name != "" && len(name) <= maxInterfaceName
	for _, r := range name {
		ok = ok && (r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '_')
	}
	if !ok {
		return usererr.Errorf(api.ExitUsage, "--interface: %q is not a valid name; use at most %d letters, digits, - and _", name, maxInterfaceName)
	}
	return nil
}

func newNetLeaveCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "leave", Short: "remove the interface that form net join created", Args: noArgs(),
		Long: `Stops form net join, in the foreground or the background, and waits until its interface is
gone. The device stays registered for the next time; form key device rm revokes it.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withSwarm(cmd.Context(), func(c *client.Client) error { return a.runNetLeave(cmd.Context(), c) })
		},
	}
}

func (a *app) runNetLeave(ctx context.Context, c *client.Client) error {
	none := usererr.Errorf(api.ExitNotFound, "this machine has not joined").Hint("form net join")
	d, err := a.loadInterfaceDevice(ctx, c)
	if errors.Is(err, fs.ErrNotExist) {
		return none
	}
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return a.needsRootError("leave")
	}
	place, err := agent.LocationIn(joinDir, d.identity())
	if err != nil {
		return err
	}
	err = agent.Stop(ctx, place.Socket())
	dead := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)
	if err != nil && !dead {
		return err
	}
	if err := errors.Join(place.WaitForExit(ctx), restoreResolver(ctx, place.File("dns"))); err != nil {
		return err
	}
	if dead {
		return none
	}
	v := struct {
		Left bool `json:"left"`
	}{true}
	return a.p.PrintResult(v, func(w io.Writer) { fmt.Fprintln(w, "left") })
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

// needsRootError returns an error whose hint is the sudo command to run.
func (a *app) needsRootError(verb string, more ...string) error {
	argv, err := a.selfCommand()
	if err != nil {
		return err
	}
	line := "sudo " + quoteProxyCommand(argv)
	for _, way := range [][2]string{{"--api", a.flags.api}, {"--api", a.getenv("FORM_API")}} {
		if way[1] != "" {
			line += " " + way[0] + " " + quoteProxyCommand(way[1:])
			break
		}
	}
	for _, p := range a.flags.peers {
		line += " --peer " + quoteProxyCommand([]string{p})
	}
	line += " net " + verb
	for _, m := range more {
		line += " " + m
	}
	return usererr.Errorf(api.ExitNotAllowed, "managing a network interface needs root").Hint("%s", line)
}

func (a *app) runNetJoin(ctx context.Context, o joinOptions) error {
	l, err := a.joinLaunch(ctx)
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		more := []string{"--detach"}
		if o.name != "form0" {
			more = append(more, "--interface", o.name)
		}
		return a.needsRootError("join", append(more, o.boolFlags()...)...)
	}
	if !o.detach {
		return a.runInterface(ctx, l, o, func(j joinAnswer) error { return a.answerJoined(j) })
	}
	argv, err := a.selfCommand(append([]string{"net", "joined", "--interface", o.name}, o.boolFlags()...)...)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(joinDir, 0o700); err != nil {
		return err
	}
	if err := agent.Start(ctx, argv, l, filepath.Join(joinDir, o.name+".log")); err != nil {
		return err
	}
	cfg, device, err := l.agentConfig(a.logger())
	if err != nil {
		return err
	}
	place, err := agent.LocationIn(joinDir, cfg.Identity)
	if err != nil {
		return errors.Join(err, device.Close())
	}
	s, err := agent.StatusOf(ctx, place.Socket())
	if err != nil {
		return errors.Join(err, device.Close())
	}
	return a.answerJoined(joinAnswer{Interface: o.name, Address: s.Address, Device: s.Device})
}

func newNetJoinedCommand(a *app) *cobra.Command {
	o := joinOptions{name: "form0"}
	c := &cobra.Command{
		Use: "joined", Short: "run the background process of form net join --detach", Hidden: true, Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			var l agentLaunch
			if err := agent.ReadLaunch(a.stdin, &l); err != nil {
				return err
			}
			reported := false
			err := a.runInterface(cmd.Context(), l, o, func(joinAnswer) error { reported = true; return agent.ReportReady(a.stdout, nil) })
			if !reported {
				err = errors.Join(err, agent.ReportReady(a.stdout, err))
			}
			return err
		},
	}
	o.addFlags(c)
	return c
}

type joinAnswer struct {
	Interface string   `json:"interface"`
	Address   string   `json:"address"`
	Device    stmt.Key `json:"device"`
}

func (a *app) answerJoined(j joinAnswer) error {
	return a.p.PrintResult(j, func(w io.Writer) { fmt.Fprintf(w, "joined: interface %s, address %s\n", j.Interface, j.Address) })
}

// joinLaunch returns the configuration for the interface. The interface has its own device, because
// the mesh agent uses the other one. Registering the device needs the owner's key; after that, root
// connects with the device's key.
func (a *app) joinLaunch(ctx context.Context) (l agentLaunch, err error) {
	w, err := a.findRoute()
	if err != nil {
		return l, err
	}
	do := func(c *client.Client) error {
		d, err := a.ensureInterfaceDevice(ctx, c)
		if err != nil {
			return err
		}
		l = newAgentLaunch(w, d)
		return nil
	}
	key, err := kit.LoadDevice(a.kitDir().Interface())
	if os.Geteuid() != 0 || err != nil {
		return l, a.withSwarm(ctx, do)
	}
	owner, err := a.ownerKey()
	if err != nil {
		return l, err
	}
	c, err := client.Dial(ctx, client.Config{Route: w, Key: func() (ed25519.PrivateKey, error) { return key, nil }, ActsFor: owner, Logger: a.logger()})
	if err != nil {
		return l, err
	}
	defer closeKeepingError(c, &err)
	return l, do(c)
}

// ensureInterfaceDevice returns the interface's device. It creates and registers one if necessary.
func (a *app) ensureInterfaceDevice(ctx context.Context, c *client.Client) (ownDevice, error) {
	d, err := a.loadInterfaceDevice(ctx, c)
	if errors.Is(err, fs.ErrNotExist) {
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
	for _, o := range client.ViewOf(d.network, stmt.Key{}, raws).Devices(d.owner) {
		if o.Key == stmt.KeyOf(d.key) && o.MeshKey == stmt.Key(d.mesh.PublicKey()) {
			return true, nil
		}
	}
	return false, nil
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
