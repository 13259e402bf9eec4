package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/shellword"
)

const sshPort = "22"

type sshOptions struct {
	options  []string // -o of ssh
	forwards []string // -L of ssh
	tty      int      // -t
}

func newSSHCommand(a *app) *cobra.Command {
	var o sshOptions
	c := &cobra.Command{
		Use: "ssh [USER@]HOST [-- COMMAND [ARG...]]", Short: "log in to an instance with OpenSSH",
		Long: `Runs this machine's OpenSSH client through form proxy. The guest's host key comes from the
swarm's signed state, and your login key from the kit, so ssh asks neither to trust a key nor
for a password. USER defaults to the pack's first user, or else root. form exits with ssh's
exit code, which is normally the command's.

A container image needs neither an SSH server nor a shell; the guest provides both.

A limited key with the scope shell needs no SSH key: unless the instance has one for it, form
opens the session as form exec does.`,
		Example: `  form ssh bigdog@hello-server
  form ssh bigdog@hello-server/1 -- id
  form ssh hello-server -o ForwardAgent=yes`,
		Args: argsBetween(1, -1, "a HOST"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
				return a.runSSH(cmd.Context(), c, i, h, args[1:], o)
			})
		},
	}
	f := c.Flags()
	f.SetInterspersed(true)
	f.StringArrayVarP(&o.options, "option", "o", nil, "pass an option to ssh, like ssh -o (repeatable)")
	f.StringArrayVarP(&o.forwards, "forward", "L", nil, "forward a local port, like ssh -L (repeatable)")
	a.addViaFlag(f)
	f.CountVarP(&o.tty, "tty", "t", "allocate a terminal, like ssh -t")
	return c
}

func (a *app) runSSH(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, command []string, o sshOptions) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	ssh, err := exec.LookPath("ssh")
	if err != nil {
		return usererr.Errorf(api.ExitFailed, "ssh is not installed on this machine").Hint("install OpenSSH's client: apt install openssh-client")
	}
	if i, err = guests.WithHostKeys(ctx, c, i); err != nil {
		return err
	}
	list, err := c.ReachableReplicas(i, h)
	if err != nil {
		return err
	}
	r, hostKey, err := firstWithHostKey(i, list)
	if err != nil {
		return err
	}
	if h.User == "" {
		if h.User, err = a.firstUser(ctx, c, i, r); err != nil {
			return c.ExplainSilentNode(ctx, i, r, err)
		}
	}
	port, err := findSSHPort(ctx, c, i, r)
	if err != nil {
		return c.ExplainSilentNode(ctx, i, r, err)
	}
	key, err := a.openKey()
	if err != nil {
		return err
	}
	if stmt.KeyOf(key) != i.Owner { // a limited key; ssh would turn a refusal into its own exit code
		if byExec, err := admin.LogsInByExec(ctx, c, i); err != nil {
			return err
		} else if byExec {
			h.Slot = r.Slot
			return a.logInByExec(ctx, c, i, h, command, o)
		}
		number, err := parsePort(port)
		if err != nil {
			return err
		}
		conn, err := a.dialGuest(ctx, c, i, client.Ref{Slot: r.Slot}, number)
		if err != nil {
			return err
		}
		conn.Close()
	}
	dir := a.kitDir()
	if err := kit.WriteSSHKey(dir.SSHKey(), key); err != nil {
		return err
	}
	// ssh knows the guest by this one alias, whatever the user typed.
	alias := fmt.Sprintf("%s-%d.formation", i.ID, r.Slot)
	known, err := writeKnownHosts(dir.Config, alias+" "+hostKey+"\n")
	if err != nil {
		return err
	}
	defer os.Remove(known)
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program: %w", err)
	}
	argv := sshArgs(sshCall{
		self: self, global: a.inheritedFlags(), via: a.via, instance: i.ID, slot: r.Slot, user: h.User, alias: alias, port: port,
		known: known, key: dir.SSHKey(), command: command, opts: o,
	})
	err = a.runProgram(ctx, ssh, argv)
	if status := usererr.ExitStatus(0); errors.As(err, &status) && status == exitSSHError {
		a.explainLogin(ctx, c, i, r, h.User)
	}
	return err
}

// loginShell starts the user's shell, as sshd would.
const loginShell = `cd 2>/dev/null; s=$SHELL; [ -x "$s" ] || s=sh; if [ $# = 0 ]; then exec "$s" -l; else exec "$s" -c "$1"; fi`

// logInByExec is form ssh for a key that may run commands, but that the guest's SSH server does not know.
func (a *app) logInByExec(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, command []string, o sshOptions) error {
	if len(o.forwards)+len(o.options) > 0 {
		return usererr.Errorf(api.ExitUsage, "-L and -o need an SSH key that %s accepts, and this limited key has none there", i.Name).
			Hint("to reach a port: {form forward --help}")
	}
	argv := []string{"sh", "-c", loginShell, "sh"}
	if len(command) > 0 {
		argv = append(argv, strings.Join(command, " "))
	}
	run, err := a.makeCommand(argv, execOptions{stdin: true, user: h.User, tty: (len(command) == 0 || o.tty > 0) && cli.IsTerminal(a.stdin)})
	if err != nil {
		return err
	}
	return exitWith(guests.RunCommand(ctx, c, i, h, run))
}

// exitSSHError is ssh's exit code for its own errors.
const exitSSHError = 255

// explainLogin lists the users that can log in, if the user of a failed login is not one of them.
func (a *app) explainLogin(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, user string) {
	pack, err := describeReplicaPack(ctx, c, i, r)
	users := pack.Users
	if slices.Contains(users, user) || err == nil && len(users) == 0 && user == "root" {
		return // the login failed for another reason
	}
	if pack.Image != "" && len(users) == 0 {
		a.p.Fail(fmt.Sprintf("the image of %s may have no account %s", i.Name, user), []advice.Text{advice.Textf("log in as root: {form ssh %s}", i.Name)})
		return
	}
	var hints []advice.Text
	text := fmt.Sprintf("%s may have no account in %s to log in with", user, i.Name)
	if err == nil {
		text = fmt.Sprintf("the pack of %s has no USER %s to log in with", i.Name, user)
		if len(users) == 0 {
			users = []string{"root"}
		}
		for _, u := range users[:min(len(users), 5)] {
			hints = append(hints, advice.Textf("to log in as an existing user: {form ssh %s@%s}", u, i.Name))
		}
	}
	if user != "root" {
		hints = append(hints, advice.Textf("to create the account, add this to the Formfile: USER username:%s", user))
	}
	a.p.Fail(text, hints)
}

// firstWithHostKey returns the first replica whose guest has published its host key.
func firstWithHostKey(i api.Instance, list []api.Replica) (api.Replica, string, error) {
	for _, r := range list {
		if k := stringOrEmpty(r.SSHHostKey); k != "" {
			clean, err := kit.ParseAuthorizedKey(k)
			if err != nil {
				return r, "", fmt.Errorf("host key of %s/%d: %w", i.Name, r.Slot, err)
			}
			return r, clean, nil
		}
	}
	return api.Replica{}, "", usererr.Errorf(api.ExitFailed, "%s has not published an SSH host key: it is still booting, or its base has no sshd", i.Name).
		Hint("to wait until it is ready: {form status --watch %s}", i.Name).
		Hint("to get a shell without SSH: {form exec -it %s -- bash}", i.Name)
}

// firstUser returns the pack's first USER, or else root. It asks the replica's node, because this
// machine may not have the pack.
func (a *app) firstUser(ctx context.Context, c *client.Client, i api.Instance, r api.Replica) (string, error) {
	pack, err := describeReplicaPack(ctx, c, i, r)
	if err != nil {
		return "", usererr.Errorf(api.ExitCode(err), "cannot find the first user of pack %s: %w", i.Pack, err).
			Hint("name a user, for example: {form ssh root@%s}", i.Name)
	}
	if len(pack.Users) == 0 {
		return "root", nil
	}
	return pack.Users[0], nil
}

func describeReplicaPack(ctx context.Context, c *client.Client, i api.Instance, r api.Replica) (api.Pack, error) {
	node, err := c.APIOf(ctx, r.Node)
	if err != nil {
		return api.Pack{}, err
	}
	return node.Pack(ctx, i.Pack)
}

// findSSHPort returns the port for logins. A container image that exposes port 22 uses that port
// itself.
func findSSHPort(ctx context.Context, c *client.Client, i api.Instance, r api.Replica) (string, error) {
	for n, s := range appinfo.ServicesOf(i) {
		if s.Name == i.Service {
			return strconv.Itoa(guestwire.ServiceSSHPort(n)), nil
		}
	}
	if !slices.ContainsFunc(i.Spec.Expose, func(word string) bool {
		p, ok := reach.ParsePort(word)
		return word == sshPort || ok && p.Number == 22 && p.Proto == "tcp"
	}) {
		return sshPort, nil
	}
	pack, err := describeReplicaPack(ctx, c, i, r)
	if err != nil {
		return "", fmt.Errorf("cannot find the SSH port of %s: %w", i.Name, err)
	}
	if pack.Image == "" {
		return sshPort, nil
	}
	return strconv.Itoa(guestwire.SpareSSHPort), nil
}

type sshCall struct {
	self     string
	global   []string // flags for form proxy
	via      via
	instance string
	slot     int
	user     string
	alias    string
	port     string // "" means sshPort
	known    string
	key      string
	command  []string
	opts     sshOptions
}

// sshArgs returns ssh's arguments. ssh asks nothing and stores no host keys. It offers only the
// kit's key, so that the keys of an ssh-agent cannot exceed MaxAuthTries.
func sshArgs(c sshCall) []string {
	proxy := quoteProxyCommand(append(append([]string{c.self}, c.global...), "proxy", "--via", string(c.via), fmt.Sprintf("%s/%d", c.instance, c.slot), "%p"))
	args := []string{
		"-o", "ProxyCommand=" + proxy,
		"-o", "UserKnownHostsFile=" + quoteConfig(c.known),
		"-o", "GlobalKnownHostsFile=/dev/null",
		"-o", "HostKeyAlias=" + c.alias,
		"-o", "StrictHostKeyChecking=yes",
		"-o", "CheckHostIP=no",
		"-o", "UpdateHostKeys=no",
		"-o", "BatchMode=yes",
		"-o", "IdentitiesOnly=yes",
		"-o", "LogLevel=ERROR",
		"-i", c.key,
		"-p", cmp.Or(c.port, sshPort),
		"-l", c.user,
	}
	for _, o := range c.opts.options {
		args = append(args, "-o", o)
	}
	for _, f := range c.opts.forwards {
		args = append(args, "-L", f)
	}
	for range c.opts.tty {
		args = append(args, "-t")
	}
	args = append(args, "--", c.alias)
	return append(args, c.command...)
}

// quoteProxyCommand quotes words for ssh's ProxyCommand, which a shell runs after ssh has expanded
// %h, %p and %%.
func quoteProxyCommand(words []string) string {
	out := make([]string, len(words))
	for i, w := range words {
		if w != "%p" {
			w = shellword.Quote(strings.ReplaceAll(w, "%", "%%"))
		}
		out[i] = w
	}
	return strings.Join(out, " ")
}

// quoteConfig quotes a path for ssh_config, where spaces separate files.
func quoteConfig(path string) string {
	return `"` + strings.ReplaceAll(strings.ReplaceAll(path, "%", "%%"), `"`, `\"`) + `"`
}

// inheritedFlags returns the global flags that a child form process needs to find the same swarm.
// The child inherits the environment anyway.
func (a *app) inheritedFlags() []string {
	var out []string
	add := func(flag, v string) {
		if v != "" {
			out = append(out, flag, v)
		}
	}
	add("--api", a.flags.api)
	for _, p := range a.flags.peers {
		add("--peer", p)
	}
	add("--config", a.flags.config)
	return append(out, "--quiet")
}

func writeKnownHosts(dir, content string) (name string, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", fmt.Errorf("known hosts: %w", err)
	}
	f, err := os.CreateTemp(dir, ".known_hosts-*")
	if err != nil {
		return "", fmt.Errorf("known hosts: %w", err)
	}
	_, err = f.WriteString(content)
	if err = errors.Join(err, f.Close()); err != nil {
		return "", errors.Join(fmt.Errorf("known hosts: %w", err), os.Remove(f.Name()))
	}
	return filepath.Abs(f.Name())
}

// runProgram runs a program on form's own streams, and returns its exit code as a usererr.ExitStatus.
func (a *app) runProgram(ctx context.Context, path string, argv []string) error {
	cmd := exec.CommandContext(ctx, path, argv...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = a.stdin, a.stdout, a.stderr
	cmd.Env = a.childEnv()
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = 2 * time.Second
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && ctx.Err() == nil && exit.ExitCode() >= 0 {
		return usererr.ExitStatus(exit.ExitCode())
	}
	if err != nil && ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		return fmt.Errorf("%s: %w", filepath.Base(path), err)
	}
	return nil
}

// childEnv passes the ticket and a typed password in the environment, where the process list does
// not show them.
func (a *app) childEnv() []string {
	env := os.Environ()
	if a.flags.ticket != "" {
		env = append(env, "FORM_TICKET="+a.flags.ticket)
	}
	if a.typedPassword != "" {
		env = append(env, "FORM_PASSWORD="+a.typedPassword)
	}
	return env
}
