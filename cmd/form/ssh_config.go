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

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/kit"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
)

func newSSHConfig(a *app) *cobra.Command {
	var keysAs string
	c := &cobra.Command{
		Use: "ssh-config [INSTANCE...]", Short: "print settings with which ssh, scp, rsync and editors reach instances",
		Long: `Prints a block for OpenSSH's configuration, for all your instances or those that
are named. With it "ssh hello-server" works for every program that uses ssh, and
asks neither for a password nor to trust a key: host keys come from the swarm each
time, so an instance may have several replicas, and they may move. One replica is
hello-server/0. It needs OpenSSH 8.5.`,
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
	// For the KnownHostsCommand of the block itself.
	c.Flags().StringVar(&keysAs, "host-keys-as", "", "print the host keys of an instance as lines of known_hosts under this name")
	if err := c.Flags().MarkHidden("host-keys-as"); err != nil {
		panic(err) // the flag was defined a line above
	}
	return c
}

func (a *app) runSSHConfig(ctx context.Context, names []string) (err error) {
	for _, n := range names {
		if _, err := wholeInstance(n); err != nil {
			return err
		}
	}
	c, err := a.connect(ctx, nil)
	if err != nil {
		return err
	}
	defer closing(c, &err)
	list, err := a.configured(ctx, c, names)
	if err != nil {
		return err
	}
	key, err := a.key()
	if err != nil {
		return err
	}
	if err := kit.WriteSSHKey(a.dir().SSHKey(), key); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	global, err := a.always()
	if err != nil {
		return err
	}
	var b strings.Builder
	for _, i := range list {
		user, port := a.findLogin(ctx, c, i)
		b.WriteString(sshBlock(sshTarget{self: self, global: global, name: i.Name, id: i.ID, user: user, port: port, replicas: i.Desired.Replicas, key: a.dir().SSHKey()}))
	}
	return a.p.Answer(struct {
		Config string `json:"config"`
	}{b.String()}, func(w io.Writer) { fmt.Fprint(w, b.String()) })
}

// configured are the instances that are named, or all of the caller's.
func (a *app) configured(ctx context.Context, c *swarm.Conn, names []string) ([]api.Instance, error) {
	owner, err := a.owner()
	if err != nil {
		return nil, err
	}
	if len(names) == 0 {
		list, err := c.API().Instances(ctx, &owner)
		if err == nil && len(list) == 0 {
			err = cli.Errorf(api.ExitNotFound, "you have no instance").Hint("ship one: form ship")
		}
		return list, err
	}
	var list []api.Instance
	for _, n := range names {
		h, err := parseHost(n)
		if err != nil {
			return nil, err
		}
		i, _, err := a.find(ctx, c, h)
		if err == nil {
			err = a.mine(i)
		}
		if err != nil {
			return nil, err
		}
		list = append(list, i)
	}
	return list, nil
}

// findLogin returns the default user and the port of an instance; "" leaves them to ssh.
func (a *app) findLogin(ctx context.Context, c *swarm.Conn, i api.Instance) (user, port string) {
	for _, r := range i.Replicas {
		if user, err := a.firstUser(ctx, c, i, r); err == nil {
			if port, err := findSSHPort(ctx, c, i, r); err == nil {
				return user, port
			}
		}
	}
	a.p.Note("%s: no node that runs it tells its users, so the settings name none: ssh USER@%s", i.Name, i.Name)
	return "", ""
}

// always is what a form that an editor starts needs to find the same swarm and kit: its
// environment may be another.
func (a *app) always() ([]string, error) {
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
			return nil, cli.Errorf(api.ExitUsage, "a ticket is a password, and these settings are none: they cannot hold it").
				Hint("keep it in the kit: form kit init --ticket form1…")
		}
		out = append(out, "--peer", p)
	}
	return append(out, "--quiet"), nil
}

// sshTarget is what the settings for one instance are made of.
type sshTarget struct {
	self           string   // form
	global         []string // its flags
	name, id, user string
	port           string
	replicas       int
	key            string
}

// sshBlock is the settings for one instance and each of its replicas. No word that a
// user gives ssh reaches a shell.
func sshBlock(t sshTarget) string {
	var b strings.Builder
	command := func(words ...string) string { return quoteAll(append(append([]string{t.self}, t.global...), words...)) }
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

// printHostKeys writes lines of known_hosts for all replicas of an instance: ssh does
// not know which one it will reach.
func (a *app) printHostKeys(ctx context.Context, args []string, name string) error {
	if len(args) != 1 {
		return cli.Errorf(api.ExitUsage, "--host-keys-as wants one INSTANCE")
	}
	return a.withInstance(ctx, args[0], func(_ *swarm.Conn, i api.Instance, h host) error {
		list, err := replicas(i, h)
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
		k := text(r.SSHHostKey)
		if k == "" {
			continue // it boots
		}
		clean, err := kit.ParseAuthorizedKey(k)
		if err != nil {
			return "", fmt.Errorf("host key of %s/%d: %w", instance, r.Slot, err)
		}
		fmt.Fprintf(&b, "%s %s\n", as, clean)
	}
	return b.String(), nil
}
