package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/servers"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

type nodeAddOptions struct {
	loginOptions
	request  servers.AddRequest
	joinFile string
}

func newNodeAddCommand(a *app) *cobra.Command {
	var o nodeAddOptions
	c := &cobra.Command{
		Use: "add [USER@]HOST[:PORT]", Short: "make a server a node over ssh, or upgrade its node",
		Long: `Checks a Debian or Ubuntu server, installs Formation there, and makes it a node of your network. The
command uses your ssh with its configuration, and sudo if the user is not root. Your key becomes the
node's operator, and the node gets the base, so form ship works next.

The first server founds the network, and the command creates the kit if there is none. The network's
root key is derived from your key, and never leaves this machine. To get both back on another machine,
restore the key from its recovery words, and run this command for any of the servers.

A new node serves sites if it is the first or has a public address, and if ports 80 and 443 are free.

Repeat the command after an interruption, to change settings, or to upgrade the node to the version of
this form. The VMs keep running. The command deletes no data, and changes no firewall.`,
		Example: `  form node add root@203.0.113.7
  form node add admin@web2 --set region=eu-west --set ingress-email=me@example.org`,
		Args: argsBetween(1, 1, "one [USER@]HOST"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if o.request.Target, err = o.target(args[0]); err != nil {
				return err
			}
			for _, name := range []string{"ingress", "witness"} {
				if f := cmd.Flags().Lookup(name); f.Changed {
					o.request.Settings = append(o.request.Settings, name+"="+f.Value.String())
				}
			}
			if o.request.Ticket, err = loadJoinFile(o.joinFile); err != nil {
				return err
			}
			return a.runNodeAdd(cmd.Context(), o)
		},
	}
	f := c.Flags()
	o.addFlags(f)
	f.StringVar(&o.request.Package, "package", "", "the Debian package to install (default: that of this form's release)")
	f.StringVar(&o.request.Base, "base", "", "CAR file of the base to publish (default: the network's, else that of the release)")
	f.Bool("ingress", false, "serve sites on ports 80 and 443; --ingress=false serves none")
	f.Bool("witness", false, "make a node that only votes on takeovers; it needs neither QEMU nor room")
	f.StringArrayVar(&o.request.Settings, "set", nil, "KEY=VALUE for the node's formd.toml; repeat a key to make a list (repeatable)")
	f.StringVar(&o.joinFile, "join-file", "", "file with a ticket that admits the node, for a network that you have not founded")
	f.BoolVar(&o.request.Replace, "replace", false, "if the server is a node of another network, stop its VMs and set its data aside")
	return c
}

// loadJoinFile returns nil for an empty path.
func loadJoinFile(path string) (*stmt.Ticket, error) {
	if path == "" {
		return nil, nil
	}
	if stmt.HasTicketPrefix(path) && len(path) > 100 {
		return nil, usererr.Errorf(api.ExitUsage, "--join-file takes a file, not the ticket itself").
			Hint("save the ticket to a file; other users can read command lines")
	}
	text, err := readSmallFile(path)
	if err != nil {
		return nil, err
	}
	t, err := stmt.ParseTicket(strings.TrimPrefix(string(text), "\ufeff"))
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s: %w", path, err).Hint("the file needs the line that {form member invite --role node,owner} prints")
	}
	return &t, nil
}

func (a *app) runNodeAdd(ctx context.Context, o nodeAddOptions) error {
	laptop, err := a.laptop(o.loginOptions, o.request.Target)
	if err != nil {
		return err
	}
	plan, err := laptop.PlanAdd(ctx, o.request)
	if err != nil {
		return err
	}
	defer plan.Close()
	if o.dryRun {
		return a.answerSteps(plan.Steps)
	}
	for _, step := range plan.Steps {
		a.p.Note("%s: %s", o.request.Target.Host, step)
	}
	if plan.LacksKVM || plan.StopsVMs {
		question := "Install on " + o.request.Target.Host + " without KVM?"
		if plan.StopsVMs {
			question = "Stop the node that runs on " + o.request.Target.Host + ", and its VMs?"
		}
		if ok, err := a.confirm(ctx, question, "Go on", "Cancel", o.yes); err != nil || !ok {
			return err
		}
	}
	if err := a.ensureKey(o.yes); err != nil {
		return err
	}
	done, err := plan.Apply(ctx)
	if err != nil {
		return err
	}
	switch {
	case done.New && done.Ingress && done.Address != "":
		a.p.Note("next: point your domain's DNS record at %s, and run: {form ship nginx --domain example.org}", done.Address)
	case done.Founded:
		a.p.Note("next: {form ship nginx}")
	case len(done.Steps) == 0:
		a.p.Note("node %s is up to date", done.Name)
	}
	return a.p.PrintResult(done, func(w io.Writer) {
		cli.Pairs(w, [2]string{"name", done.Name}, [2]string{"node", done.Node.String()}, [2]string{"address", done.Address}, [2]string{"version", done.Version},
			[2]string{"acceleration", done.Accel}, [2]string{"serves sites", yesOrNo(done.Ingress)})
	})
}

func newNodeRmCommand(a *app) *cobra.Command {
	var o loginOptions
	var r servers.RemoveRequest
	server := ""
	c := &cobra.Command{
		Use: "rm NODE", Short: "move a node's apps away, remove it, and uninstall it over ssh",
		Long: `Undoes form node add. The command moves the node's replicas and their data to other nodes, removes the
node from the network permanently, and uninstalls the package. If the node is dead, standbys take your
replicas over, and the server may be unreachable.

The command refuses if an app could not run elsewhere, if no other ingress serves a site, or if data has
no other copy. The data of your deleted instances counts too. --accept-loss overrides these
refusals. Even then the command deletes nothing: the node's data folder stays on the server.

NODE is a name, a peer ID, the end of one, or the HOST of form node add. Repeat the command after an
interruption.`,
		Args: argsBetween(1, 1, "one NODE"),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			r.Node = args[0]
			if r.Target, err = o.target(server); err != nil {
				return err
			}
			return a.runNodeRm(cmd.Context(), o, r)
		},
	}
	f := c.Flags()
	o.addFlags(f)
	f.StringVar(&server, "ssh", "", sshFlagUsage)
	f.BoolVar(&r.AcceptLoss, "accept-loss", false, "remove the node even if apps stop, or data has no other copy")
	return c
}

func (a *app) runNodeRm(ctx context.Context, o loginOptions, r servers.RemoveRequest) error {
	laptop, err := a.laptop(o, rootshell.Target{Host: r.Node})
	if err != nil {
		return err
	}
	plan, err := laptop.PlanRemove(ctx, r)
	if err != nil {
		return err
	}
	defer plan.Close()
	if o.dryRun {
		return a.answerSteps(plan.Steps)
	}
	for _, step := range plan.Steps {
		a.p.Note("%s: %s", plan.Name, step)
	}
	if ok, err := a.confirm(ctx, "Remove "+plan.Name+" permanently?", "Remove", "Keep", o.yes); err != nil || !ok {
		return err
	}
	done, err := plan.Apply(ctx)
	if err != nil {
		return err
	}
	a.p.Note("node %s is removed", done.Name)
	if done.Uninstalled {
		a.p.Note("its keys, disks and backups are still in %s on the server; delete that folder before you give the server away", done.Data)
	}
	return a.p.PrintLine(done, done.Node)
}

// answerSteps is the output of --dry-run.
func (a *app) answerSteps(steps []string) error {
	a.p.Note("nothing was changed, because of --dry-run")
	return a.p.PrintResult(map[string][]string{"steps": steps}, func(w io.Writer) {
		for _, step := range steps {
			fmt.Fprintln(w, step)
		}
	})
}
