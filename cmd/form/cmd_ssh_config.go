package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newSSHConfigCommand(a *app) *cobra.Command {
	var keysAs string
	c := &cobra.Command{
		Use: "ssh-config [INSTANCE...]", Short: "print OpenSSH settings, so that ssh, scp, rsync and editors reach instances",
		Long: `Prints an OpenSSH configuration for the named instances, or for all of yours. With it,
"ssh hello-server" works in every program that uses ssh, and asks neither for a password nor
to trust a key. Host keys come from the swarm at each connection, so an instance may have
several replicas, and they may move. To reach one replica, use hello-server/0. The
configuration needs OpenSSH 8.5 or later.`,
		Example: `  form ssh-config >~/.ssh/formation   # and as the first line of ~/.ssh/config: Include formation
  ssh hello-server
  rsync -a site/ hello-server:/srv/site`,
		Args: argsBetween(0, -1, "INSTANCE..."),
		RunE: func(cmd *cobra.Command, args []string) error {
			if keysAs != "" {
				return a.printHostKeys(cmd.Context(), args, keysAs)
			}
			return a.runSSHConfig(cmd.Context(), args)
		},
	}
	// The KnownHostsCommand in the printed configuration uses this flag.
	c.Flags().StringVar(&keysAs, "host-keys-as", "", "print an instance's host keys as known_hosts lines for this name")
	c.Flags().Lookup("host-keys-as").Hidden = true
	return c
}

func (a *app) runSSHConfig(ctx context.Context, names []string) (err error) {
	for _, n := range names {
		if _, err := client.ParseWholeRef(n); err != nil {
			return err
		}
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	list, err := a.namedOrAllInstances(ctx, c, names)
	if err != nil {
		return err
	}
	key, err := a.openKey()
	if err != nil {
		return err
	}
	if err := kit.WriteSSHKey(a.kitDir().SSHKey(), key); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	global, err := a.standaloneFlags()
	if err != nil {
		return err
	}
	var b strings.Builder
	for _, i := range list {
		user, port := a.findLogin(ctx, c, i)
		b.WriteString(sshBlock(sshTarget{
			self: self, global: global, name: i.Name, id: i.ID, user: user, port: port, replicas: i.Desired.Replicas, key: a.kitDir().SSHKey(),
		}))
	}
	return a.p.PrintResult(map[string]string{"config": b.String()}, func(w io.Writer) { fmt.Fprint(w, b.String()) })
}

// namedOrAllInstances returns the named instances, or all of the caller's if names is empty.
func (a *app) namedOrAllInstances(ctx context.Context, c *client.Client, names []string) ([]api.Instance, error) {
	owner, err := a.ownerKey()
	if err != nil {
		return nil, err
	}
	if len(names) == 0 {
		list, err := c.API().Instances(ctx, &owner)
		if err == nil && len(list) == 0 {
			err = usererr.Errorf(api.ExitNotFound, "you have no instances").Hint("to create one: {form ship}")
		}
		return guests.ListServices(ctx, c, list), err
	}
	var list []api.Instance
	for _, n := range names {
		h, err := client.ParseRef(n)
		if err != nil {
			return nil, err
		}
		i, _, err := c.Find(ctx, h)
		if err == nil {
			err = c.RequireOwner(i)
		}
		if err != nil {
			return nil, err
		}
		list = append(list, i)
	}
	return list, nil
}

// findLogin returns the default user and the port of an instance; "" leaves them to ssh.
func (a *app) findLogin(ctx context.Context, c *client.Client, i api.Instance) (user, port string) {
	for _, r := range i.Replicas {
		if user, err := a.firstUser(ctx, c, i, r); err == nil {
			if port, err := findSSHPort(ctx, c, i, r); err == nil {
				return user, port
			}
		}
	}
	a.p.Note("%s: no node reports its users, so the settings name none; log in as, for example: ssh root@%s", i.Name, i.Name)
	return "", ""
}

// standaloneFlags returns the flags with which form finds the same swarm and kit in another
// environment, such as an editor's.
func (a *app) standaloneFlags() ([]string, error) {
	var out []string
	if config := cmp.Or(a.flags.config, a.getenv("FORM_CONFIG")); config != "" {
		config, err := filepath.Abs(config)
		if err != nil {
			return nil, err
		}
		out = append(out, "--config", config)
	}
	socket := a.flags.api
	if socket == "" && len(a.flags.peers) == 0 {
		socket = a.getenv("FORM_API")
	}
	if socket != "" {
		out = append(out, "--api", socket)
	}
	peers := a.flags.peers
	if len(peers) == 0 && socket == "" {
		peers = strings.Fields(a.getenv("FORM_PEER"))
	}
	for _, p := range peers {
		if !strings.HasPrefix(p, "/") {
			return nil, usererr.Errorf(api.ExitUsage, "a ticket is a secret, and must not be written into the SSH configuration").
				Hint("store it in the kit instead, with {form kit init --ticket}")
		}
		out = append(out, "--peer", p)
	}
	return append(out, "--quiet"), nil
}

type sshTarget struct {
	self           string   // the path of form
	global         []string // form's flags
	name, id, user string
	port           string
	replicas       int
	key            string
}

// sshBlock returns the settings for one instance and each of its replicas. Nothing that a user
// passes to ssh reaches a shell.
func sshBlock(t sshTarget) string {
	var b strings.Builder
	command := func(words ...string) string {
		return quoteProxyCommand(append(append([]string{t.self}, t.global...), words...))
	}
	reach := func(host, id string) {
		fmt.Fprintf(&b, "Host %s\n  ProxyCommand %s\n  KnownHostsCommand %s %%H\n",
			host, command("proxy", id, "%p"), command("ssh-config", id, "--host-keys-as"))
	}
	reach(t.name, t.id)
	for slot := range t.replicas {
		reach(fmt.Sprintf("%s/%d", t.name, slot), fmt.Sprintf("%s/%d", t.id, slot))
	}
	fmt.Fprintf(&b, "Host %s %s/*\n", t.name, t.name)
	if t.user != "" {
		fmt.Fprintf(&b, "  User %s\n", t.user)
	}
	if t.port != "" && t.port != sshPort {
		fmt.Fprintf(&b, "  Port %s\n", t.port)
	}
	fmt.Fprintf(&b, "  IdentityFile %s\n", quoteConfig(t.key))
	b.WriteString(`  IdentitiesOnly yes
  StrictHostKeyChecking yes
  UserKnownHostsFile /dev/null
  GlobalKnownHostsFile /dev/null
  UpdateHostKeys no
  CheckHostIP no

`)
	return b.String()
}

// printHostKeys writes known_hosts lines for all replicas of an instance, because ssh does not know
// which one it will reach.
func (a *app) printHostKeys(ctx context.Context, args []string, name string) error {
	if len(args) != 1 {
		return usererr.Errorf(api.ExitUsage, "--host-keys-as takes one INSTANCE")
	}
	return a.withInstance(ctx, args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
		i, err := guests.WithHostKeys(ctx, c, i)
		if err != nil {
			return err
		}
		list, err := c.ReachableReplicas(i, h)
		if err != nil {
			return err
		}
		lines, err := hostKeyLines(name, i.Name, list)
		if err != nil {
			return err
		}
		_, err = io.WriteString(a.stdout, lines)
		return err
	})
}

func hostKeyLines(as, instance string, list []api.Replica) (string, error) {
	var b strings.Builder
	for _, r := range list {
		k := stringOrEmpty(r.SSHHostKey)
		if k == "" {
			continue // still booting
		}
		clean, err := kit.ParseAuthorizedKey(k)
		if err != nil {
			return "", fmt.Errorf("host key of %s/%d: %w", instance, r.Slot, err)
		}
		fmt.Fprintf(&b, "%s %s\n", as, clean)
	}
	return b.String(), nil
}
