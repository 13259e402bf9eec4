package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/entrynodes"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshjoin"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshservice"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// maxInterfaceName is in bytes.
const maxInterfaceName = 15

// thisMachine is where form net join --permanent installs its services.
var thisMachine meshservice.Machine

type joinOptions struct {
	meshjoin.Join // the flags set Interface, Incoming and NoDNS
	detach        bool
	permanent     bool
}

func newNetJoinCommand(a *app) *cobra.Command {
	var o joinOptions
	c := &cobra.Command{
		Use: "join", Short: "give this machine an interface on the mesh",
		Long: `Creates a network interface whose peers are your replicas. Every program on this machine can
then reach them by address or by name (NAME.dev.formation.cloud). Replicas cannot open
connections to this machine unless you add --incoming. The command needs Linux.

With --permanent, a systemd service brings the interface back after every reboot, and plain ssh
gets the keys for your instances. With --detach the interface lasts until the next reboot.
form net leave undoes both. Otherwise the command runs in the foreground, and undoes its
changes when it exits.

The interface needs root, but run the command as yourself. It registers this machine's device
with your key, and prints a sudo command that does not need your key. On a terminal,
--permanent runs that command for you.`,
		Example: `  form net join --permanent
  ssh bigdog@hello-server.dev.formation.cloud`,
		Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkInterface(o.Interface); err != nil && cmd.Flags().Changed("interface") {
				return err
			}
			return a.runNetJoin(cmd.Context(), o)
		},
	}
	o.addFlags(c)
	c.Flags().BoolVar(&o.detach, "detach", false, "run in the background until the next reboot")
	c.Flags().BoolVar(&o.permanent, "permanent", false, "install a service, so that the interface returns after a reboot")
	return c
}

func (o *joinOptions) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&o.Interface, "interface", "", "name of the interface (default: form0, or the next free number)")
	c.Flags().BoolVar(&o.Incoming, "incoming", false, "let your replicas, and the operators of their hosts, open connections to this machine")
	c.Flags().BoolVar(&o.NoDNS, "no-dns", false, "do not configure this machine's DNS resolver or /etc/hosts")
}

// args returns the arguments of form that join in the background as o describes.
func (o joinOptions) args() []string {
	mode := "--detach"
	if o.permanent {
		mode = "--permanent"
	}
	return append([]string{"net", "join", mode}, o.Flags()...)
}

func (o joinOptions) command() advice.Text { return advice.Textf("{form %s}", o.args()) }

func checkInterface(name string) error {
	ok := name != "" && len(name) <= maxInterfaceName && name[0] != '-'
	for _, r := range name {
		ok = ok && (r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '_')
	}
	if !ok {
		return usererr.Errorf(api.ExitUsage, "--interface: %q is not a valid name; use at most %d letters, digits, - and _", name, maxInterfaceName)
	}
	return nil
}

// checkMachine refuses, before anything changes, a join that this machine cannot do.
func (o joinOptions) checkMachine() error {
	switch {
	case runtime.GOOS != "linux":
		return usererr.Errorf(api.ExitFailed, "form net join works only on Linux").
			Hint("for ssh, scp, rsync and editors: {form ssh-config}").Hint("for one port: {form forward}").
			Hint("for every program, with the WireGuard app: {form net config --device laptop}")
	case o.permanent && !thisMachine.HasSystemd():
		return usererr.Errorf(api.ExitFailed, "joining permanently needs systemd, which does not run on this machine").
			Hint("to join until the next reboot: {form net join --detach}").
			Hint("after that, another service manager can run this as root, in the foreground: form --config KIT net join")
	}
	return nil
}

func (a *app) runNetJoin(ctx context.Context, o joinOptions) error {
	if err := o.checkMachine(); err != nil {
		return err
	}
	l, nodes, err := a.joinLaunch(ctx, o.permanent)
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return a.runAsRoot(ctx, &l, o.permanent, o.args())
	}
	if o.Join, err = l.describe(o.Join); err != nil {
		return err
	}
	all, err := machineJoins()
	if err != nil {
		return err
	}
	old, err := o.chooseInterface(all)
	if err = cmp.Or(err, old.refuseOtherKit(a.kitDir().Config)); err != nil {
		return err
	}
	switch {
	case o.permanent:
		err = a.installService(ctx, o.Join, old, l, nodes)
	case old.status != nil && old.Join == o.Join && o.detach:
		o.permanent = old.service != nil
	case old.service != nil && (old.status != nil || old.Join != o.Join):
		o.permanent = true
		return usererr.Errorf(api.ExitFailed, "this machine has joined permanently, as %s", old.Interface).
			Hint("to change the interface: %s", o.command()).Hint("to remove it: {form net leave}")
	case old.status != nil && !o.detach:
		return usererr.Errorf(api.ExitFailed, "this machine has joined already, as %s", old.Interface).Hint("{form net leave}")
	case o.detach:
		err = a.startDetached(ctx, o.Join, old, l)
	default:
		return a.runInterface(ctx, l, meshjoin.Config{Join: o.Join, Up: func(ctx context.Context) error { return ignoreInterrupt(ctx, a.answerJoined(ctx, o)) }}, "")
	}
	if err != nil {
		return err
	}
	return a.answerJoined(ctx, o)
}

// chooseInterface completes o.Interface, and returns the owner's earlier join of the same network, if any.
func (o *joinOptions) chooseInterface(all []machineJoin) (old machineJoin, err error) {
	if i := slices.IndexFunc(all, func(j machineJoin) bool { return j.Network == o.Network && j.Owner == o.Owner }); i >= 0 {
		old = all[i]
	}
	isTaken := func(name string) bool {
		if name == old.Interface {
			return old.status == nil && meshjoin.Exists(name)
		}
		return meshjoin.Exists(name) || slices.ContainsFunc(all, func(j machineJoin) bool { return j.Interface == name })
	}
	if o.Interface != "" && isTaken(o.Interface) {
		return old, usererr.Errorf(api.ExitFailed, "this machine uses the interface name %s for something else", o.Interface).
			Hint("leave out --interface, or choose another name")
	}
	o.Interface = cmp.Or(o.Interface, old.Interface)
	for n := 0; o.Interface == "" || isTaken(o.Interface); n++ {
		o.Interface = fmt.Sprint("form", n)
	}
	return old, nil
}

// refuseOtherKit keeps a copy of a kit from taking the service of the original, whose user would lose ssh.
// Two interfaces of one owner would have the same routes. A kit that has moved may take its service along.
func (j machineJoin) refuseOtherKit(dir string) error {
	if j.service == nil {
		return nil
	}
	theirs, gone := os.Stat(j.service.Kit)
	if mine, err := os.Stat(dir); gone != nil || err == nil && os.SameFile(mine, theirs) {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "the kit in %s has joined this machine for the same owner, as %s; nothing was changed", j.service.Kit, j.Interface).
		Hint("every user can use that interface; log in with ssh -i and your kit's ssh/id_ed25519").
		Hint("to replace it, first run: {form net leave --interface %s}", j.Interface)
}

func (a *app) startDetached(ctx context.Context, j meshjoin.Join, old machineJoin, l meshAgentLaunch) error {
	argv, err := a.selfCommand(append([]string{"net", "joined"}, j.Flags()...)...)
	if err != nil {
		return err
	}
	if old.status != nil {
		if _, err := meshjoin.Stop(ctx, old.status.Join); err != nil {
			return err
		}
	}
	return meshagent.Start(ctx, argv, l, filepath.Join(meshjoin.PrivateDir, j.Interface+".log"))
}

func newNetJoinedCommand(a *app) *cobra.Command {
	var o joinOptions
	c := &cobra.Command{
		Use: "joined", Short: "run the background process of form net join --detach", Hidden: true, Args: noArgs(),
		RunE: func(cmd *cobra.Command, _ []string) error {
			var l meshAgentLaunch
			if err := meshagent.ReadLaunch(a.stdin, &l); err != nil {
				return err
			}
			reported := false
			err := a.runInterface(cmd.Context(), l, meshjoin.Config{Join: o.Join, Up: func(context.Context) error {
				reported = true
				return meshagent.ReportReady(a.stdout, nil)
			}}, "")
			if !reported {
				err = errors.Join(err, meshagent.ReportReady(a.stdout, err))
			}
			return err
		},
	}
	o.addFlags(c)
	return c
}

// describe adds the device's identity to j.
func (l meshAgentLaunch) describe(j meshjoin.Join) (meshjoin.Join, error) {
	cfg, _, err := l.deviceConfig(nil)
	j.Network, j.Zone, j.Owner, j.Device = cfg.Network, l.Full().Zone, l.Owner, cfg.Device
	return j, err
}

// runInterface runs a device's interface until ctx ends or form net leave stops it. nodesFile may be "".
func (a *app) runInterface(ctx context.Context, l meshAgentLaunch, cfg meshjoin.Config, nodesFile string) (err error) {
	if cfg.Join, err = l.describe(cfg.Join); err != nil {
		return err
	}
	device, conn, err := l.deviceConfig(slog.New(slog.NewTextHandler(a.stderr, nil)))
	if err != nil {
		return err
	}
	nodes := entrynodes.New(entrynodes.Config{Network: cfg.Network, Socket: l.Socket, Peers: l.Peers, Conn: conn, File: nodesFile})
	defer closeKeepingError(nodes, &err)
	cfg.MeshAgent = device
	cfg.MeshAgent.Swarm = nodes
	return meshjoin.Run(ctx, cfg)
}

type joinAnswer struct {
	Interface string   `json:"interface"`
	Address   string   `json:"address"`
	Device    stmt.Key `json:"device"`
	Permanent bool     `json:"permanent"`
	Resolver  string   `json:"resolver"` // what makes the names resolve; "": they do not
}

// answerJoined checks a new interface, and tells the user what works. For a permanent one, a failed
// check is an error.
func (a *app) answerJoined(ctx context.Context, o joinOptions) error {
	s, err := meshjoin.Await(ctx, o.Interface)
	if s == nil {
		return cmp.Or(err, fmt.Errorf("the interface %s ended right after it started", o.Interface))
	}
	j := machineJoin{Join: s.Join, status: s}
	if o.permanent {
		j.service = &meshservice.Service{Join: s.Join}
	}
	v := joinAnswer{Interface: s.Interface, Address: s.Addresses[0].String(), Device: s.Device, Permanent: o.permanent, Resolver: s.Resolver}
	works := s.Example() != ""
	for _, c := range j.check(ctx) {
		switch works = works && c.State == checkOK; {
		case ctx.Err() != nil:
			return ctx.Err()
		case c.State == checkFail && o.permanent:
			return usererr.Errorf(api.ExitFailed, "the service is installed, but %s", c.Detail).Hint("%s", advice.FromSentence(c.Fix))
		case c.State != checkOK:
			a.p.Warn("%s\nhint: %s", c.Detail, advice.FromSentence(c.Fix))
		case c.Name != "mesh-interface":
			a.p.Note("%s", c.Detail)
		}
	}
	switch {
	case works && o.permanent:
		a.p.Note("to log in: ssh USER@%s", s.Example())
	case works:
		a.p.Note("to log in: ssh -i %s USER@%s", a.kitDir().SSHKey(), s.Example())
	}
	if o.detach && !o.permanent && thisMachine.HasSystemd() {
		o.permanent = true
		a.p.Note("the interface lasts until the next reboot; to keep it: %s", o.command())
	}
	return a.p.PrintResult(v, func(w io.Writer) { fmt.Fprintf(w, "joined: interface %s, address %s\n", v.Interface, v.Address) })
}
