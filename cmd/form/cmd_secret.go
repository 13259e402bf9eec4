package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/packer"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
)

func newSecretCommand(a *app) *cobra.Command {
	c := newGroupCommand("secret", "manage the secrets of an instance",
		newSecretSetCommand(a), newSecretLsCommand(a), newSecretRmCommand(a), newSecretSyncCommand(a))
	c.Long = `form encrypts a secret on this machine, for your own key and for the nodes that run the
instance. Nobody else can read it. The guest gets it as the file /run/secrets/KEY before the
entrypoint starts, and again whenever it changes.

When a replica moves, the new node gets the secret from a node that still runs the instance.
If there is none, the replica waits for form secret sync.`
	return c
}

type secretOptions struct {
	env      bool
	envGiven bool
	file     string
	instance string // for hints; "" if the secret comes from a flag of form ship
}

// inputHints returns the command that reads key's value from standard input, and the flag that
// reads it from a file.
func (o secretOptions) inputHints(key string) (command, flag string) {
	if o.instance == "" {
		return "form ship --secret " + key, "--secret " + key + "=FILE"
	}
	return "form secret set " + o.instance + " " + key, "--from-file FILE"
}

func newSecretSetCommand(a *app) *cobra.Command {
	var o secretOptions
	c := &cobra.Command{
		Use: "set INSTANCE KEY", Short: "set a secret of an instance",
		Long: `Reads the value from standard input, from --from-file, or from a prompt on the terminal. One
trailing line break is removed from standard input; a file is used byte for byte. A value can
have at most 4096 bytes.

Running replicas see the new file at once. A variable (--env) changes only when the entrypoint
next starts, for example after form manage restart.`,
		Example: `  pwgen 32 1 | form secret set web DB_PASSWORD
  form secret set web tls.key --from-file tls.key`,
		Args: argsBetween(2, 2, "an INSTANCE and a KEY; the value comes on standard input"),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.instance, o.envGiven = args[0], cmd.Flags().Changed("env")
			for i, arg := range args {
				// The text after = may be the secret, so do not print it.
				if key, _, both := strings.Cut(arg, "="); both {
					return usererr.Errorf(api.ExitUsage, "a value on the command line can be read by every user of this machine").
						Hint("type it, or pipe it in: form secret set %s %s", args[1-i], key)
				}
			}
			return a.runSecretSet(cmd.Context(), args[0], args[1], o)
		},
	}
	c.Flags().BoolVar(&o.env, "env", false, "also pass the secret to the entrypoint as an environment variable")
	c.Flags().StringVar(&o.file, "from-file", "", "read the value from a file")
	return c
}

func newSecretLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls INSTANCE", Short: "list an instance's secrets, without their values", Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withWholeInstance(cmd.Context(), args[0], func(c *swarm.Conn, i api.Instance) error {
				return a.runSecretLs(cmd.Context(), c, i)
			})
		},
	}
}

func newSecretRmCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "rm INSTANCE KEY", Short: "remove a secret from an instance", Args: argsBetween(2, 2, "an INSTANCE and a KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSecretWriter(cmd.Context(), args[0], func(p *secretWriter) error {
				raws, err := p.removeSecret(args[1])
				if err != nil {
					return err
				}
				if err := p.submit(cmd.Context(), raws); err != nil {
					return err
				}
				return a.answerChange(p.inst, "secret "+args[1]+" is removed")
			})
		},
	}
}

func newSecretSyncCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "sync INSTANCE", Short: "re-encrypt an instance's secrets for the nodes that run it now",
		Long: `If every node that could read an instance's secrets is gone, its new replicas wait. This
command decrypts the secrets with your key, and encrypts them for the nodes that run the
replicas now.`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSecretWriter(cmd.Context(), args[0], func(p *secretWriter) error {
				n, err := p.reencrypt(cmd.Context(), "")
				if err != nil {
					return err
				}
				p.warnNoRecipients()
				return a.answerChange(p.inst, fmt.Sprintf("%d of %d secrets encrypted again, for %s", n, len(p.author.Secrets(p.inst.ID)), phrase.Count(len(p.nodes), "node")))
			})
		},
	}
}

func checkSecret(key string, value []byte, env bool) error {
	switch {
	case !crdt.SecretName(key):
		return usererr.Errorf(api.ExitUsage, "%.80q is not a valid secret name", key).
			Hint("use 1 to %d letters, digits, _ . and -, and do not start with . or -", crdt.MaxSecretName)
	case len(value) > crdt.MaxSecretValue:
		return usererr.Errorf(api.ExitUsage, "the value is longer than %d bytes", crdt.MaxSecretValue)
	case env && !envKey.MatchString(key):
		return usererr.Errorf(api.ExitUsage, "%q is not a valid variable name; use letters, digits and _, and do not start with a digit", key)
	case env && bytes.IndexByte(value, 0) >= 0:
		return usererr.Errorf(api.ExitUsage, "a variable's value cannot contain a zero byte")
	}
	return nil
}

// readSecretValue never takes the value from an argument, which other users could see.
func (a *app) readSecretValue(key string, o secretOptions) ([]byte, error) {
	if o.file != "" {
		return packer.ReadFileStart(o.file, crdt.MaxSecretValue+1)
	}
	command, flag := o.inputHints(key)
	if cli.IsTerminal(a.stdin) {
		text, err := a.readPassword("value of " + key + ": ")
		if err == nil && text == "" {
			err = usererr.Errorf(api.ExitUsage, "no value was typed").Hint("to set an empty value, use an empty file: %s", flag)
		}
		return []byte(text), err
	}
	b, err := io.ReadAll(io.LimitReader(a.stdin, crdt.MaxSecretValue+3))
	if err != nil {
		return nil, fmt.Errorf("read the value: %w", err)
	}
	b = bytes.TrimSuffix(bytes.TrimSuffix(b, []byte("\n")), []byte("\r"))
	if len(b) == 0 {
		return nil, usererr.Errorf(api.ExitUsage, "standard input contains no value").
			Hint("pipe the value into %s, or use %s", command, flag)
	}
	return b, nil
}

func (a *app) runSecretSet(ctx context.Context, instance, key string, o secretOptions) error {
	if err := checkSecret(key, nil, o.env); err != nil {
		return err
	}
	value, err := a.readSecretValue(key, o)
	if err == nil {
		err = checkSecret(key, value, o.env)
	}
	if err != nil {
		return err
	}
	frame, err := seal.New(value)
	if err != nil {
		return err
	}
	return a.withSecretWriter(ctx, instance, func(p *secretWriter) error {
		env := o.env
		for _, c := range p.author.Secrets(p.inst.ID) {
			if c.Name == key && !o.envGiven {
				env = c.Env // keep the setting
			}
		}
		if err := checkSecret(key, value, env); err != nil {
			return err
		}
		raws, err := p.sealSecret(key, env, frame)
		if err != nil {
			return err
		}
		if err := p.submit(ctx, raws); err != nil {
			return err
		}
		if _, err := p.reencrypt(ctx, key); err != nil {
			return fmt.Errorf("%s is set, but the other secrets could not be re-encrypted: %w", key, err)
		}
		p.warnNoRecipients()
		return a.answerChange(p.inst, fmt.Sprintf("secret %s is set, for %s", key, phrase.Count(len(p.nodes), "node")))
	})
}

func (a *app) runSecretLs(ctx context.Context, c *swarm.Conn, i api.Instance) error {
	if err := a.requireOwner(i); err != nil {
		return err
	}
	list, err := listSecrets(ctx, c, i)
	if err != nil {
		return err
	}
	return a.p.PrintResult(list, func(w io.Writer) {
		var rows [][]string
		for _, s := range list {
			env := "no"
			if s.Env {
				env = "yes"
			}
			rows = append(rows, []string{s.Name, s.SetAt.Format(time.RFC3339), phrase.Count(len(s.Nodes), "node"), env})
		}
		cli.Table(w, []string{"NAME", "SET", "FOR", "ENV"}, rows)
	})
}

// listSecrets returns an instance's secrets, without their values.
func listSecrets(ctx context.Context, c *swarm.Conn, i api.Instance) ([]api.Secret, error) {
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	raws, err := c.API().OwnerStatements(ctx, i.Owner)
	if err != nil {
		return nil, err
	}
	// These are the owner's own statements, so the view needs no root key to check membership.
	return api.SecretsOf(viewOf(network, stmt.Key{}, raws), i.ID), nil
}

// viewOf merges statements into a view, and skips those that do not verify.
func viewOf(network stmt.NetworkID, root stmt.Key, raws ...[][]byte) *crdt.View {
	s := crdt.NewState(network, root, crdt.NewModel())
	for _, raw := range slices.Concat(raws...) {
		// A peer may send stale or irrelevant statements.
		_, _ = s.Apply(raw, time.Time{})
	}
	return s.View()
}

// secretWriter signs the secrets of one instance.
type secretWriter struct {
	a      *app
	conn   *swarm.Conn
	inst   api.Instance
	key    ed25519.PrivateKey
	author *crdt.Author
	nodes  []stmt.Key // the recipients, besides the owner
}

func (a *app) withSecretWriter(ctx context.Context, instance string, f func(*secretWriter) error) error {
	return a.withWholeInstance(ctx, instance, func(c *swarm.Conn, i api.Instance) error {
		p, err := a.newSecretWriter(ctx, c, i)
		if err != nil {
			return err
		}
		return f(p)
	})
}

func (a *app) newSecretWriter(ctx context.Context, c *swarm.Conn, i api.Instance) (*secretWriter, error) {
	if err := a.requireOwner(i); err != nil {
		return nil, err
	}
	au, err := a.loadAuthor(ctx, c)
	if err != nil {
		return nil, err
	}
	key, err := a.openKey()
	if err != nil {
		return nil, err
	}
	p := &secretWriter{a: a, conn: c, inst: i, key: key, author: au}
	p.nodes, err = p.findRecipients(ctx)
	return p, err
}

// findRecipients returns the nodes that run the instance, ready ones first. It verifies their
// membership and their signed claims, and trusts the connected peer only about which nodes are
// dead.
func (p *secretWriter) findRecipients(ctx context.Context) ([]stmt.Key, error) {
	network, err := p.conn.Network(ctx)
	if err != nil {
		return nil, err
	}
	self, err := p.conn.API().Node(ctx)
	if err != nil {
		return nil, err
	}
	if self.Network.NetworkID() != network {
		return nil, usererr.Errorf(api.ExitNotAllowed, "the peer reports a root key that does not belong to network %s", network.Short()).
			Hint("do not trust this peer; choose another with --peer")
	}
	raws, err := p.conn.API().ClaimStatements(ctx, p.inst.ID)
	if err != nil {
		return nil, err
	}
	mine := p.author.Instances()
	at := slices.IndexFunc(mine, func(s crdt.Spec) bool { return s.ID == p.inst.ID })
	if at < 0 {
		return nil, fmt.Errorf("%s: %w", p.inst.Name, crdt.ErrNotFound)
	}
	v := viewOf(network, self.Network.Root, raws)
	claims := slices.DeleteFunc(slices.Clone(v.Claims(p.inst.ID)), func(c crdt.Claim) bool {
		return c.Owner != p.inst.Owner || c.Slot >= mine[at].Replicas || c.Phase == crdt.ClaimFailed || c.Phase == crdt.ClaimDraining ||
			!v.MayRun(&mine[at], c.Node) || p.isDead(c.Node)
	})
	slices.SortStableFunc(claims, func(a, b crdt.Claim) int {
		unready := func(c crdt.Claim) int {
			if c.Ready {
				return 0
			}
			return 1
		}
		return cmp.Compare(unready(a), unready(b))
	})
	var out []stmt.Key
	for _, c := range claims {
		if !slices.Contains(out, c.Node) && len(out) < crdt.MaxRecipients {
			out = append(out, c.Node)
		}
	}
	return out, nil
}

func (p *secretWriter) isDead(node stmt.Key) bool {
	return slices.ContainsFunc(p.inst.Replicas, func(r api.Replica) bool { return r.Node == node && r.Live == "dead" })
}

// sealSecret encrypts one secret for the current recipients.
func (p *secretWriter) sealSecret(name string, env bool, frame seal.Frame) ([][]byte, error) {
	box, to, err := seal.Box(frame, p.inst.Owner, p.nodes)
	if err != nil {
		return nil, err
	}
	return p.author.SetSecret(p.inst.ID, crdt.Secret{Name: name, Env: env, Box: box, Sum: frame.Sum(), To: to})
}

// reencrypt encrypts again each secret whose recipients are out of date, except the one named skip.
// It returns their number.
func (p *secretWriter) reencrypt(ctx context.Context, skip string) (n int, err error) {
	want := slices.SortedFunc(slices.Values(p.nodes), stmt.Key.Compare)
	var raws [][]byte
	for _, c := range p.author.Secrets(p.inst.ID) {
		if c.Name == skip || slices.Equal(c.To, want) {
			continue
		}
		frame, err := seal.Open(p.key, c.Box, c.Sum)
		if err != nil {
			return n, fmt.Errorf("secret %s: %w", c.Name, err)
		}
		more, err := p.sealSecret(c.Name, c.Env, frame)
		if err != nil {
			return n, fmt.Errorf("secret %s: %w", c.Name, err)
		}
		raws = append(raws, more...)
		n++
	}
	if len(raws) == 0 {
		return 0, nil
	}
	return n, p.submit(ctx, raws)
}

// maxSubmit limits the raw statements in one request, so that their base64 form fits into MaxBody.
const maxSubmit = api.MaxBody / 2

func (p *secretWriter) submit(ctx context.Context, raws [][]byte) error {
	for len(raws) > 0 {
		size, n := 0, 0
		for n < len(raws) && size+len(raws[n]) <= maxSubmit {
			size += len(raws[n])
			n++
		}
		if _, err := p.conn.API().Submit(ctx, raws[:n]); err != nil {
			return err
		}
		raws = raws[n:]
	}
	return nil
}

func (p *secretWriter) warnNoRecipients() {
	if len(p.nodes) == 0 {
		p.a.p.Warn("no node runs %s now, so only you can read its secrets; a replica will wait for them and not start until you sync them\n"+
			"hint: once a node has claimed a replica: form secret sync %[1]s", p.inst.Name)
	}
}

// resyncSecrets re-encrypts an instance's secrets if reason, from its status, shows that it waits
// for them. It reports whether it encrypted any.
func (a *app) resyncSecrets(ctx context.Context, c *swarm.Conn, i api.Instance, reason string) (bool, error) {
	if !strings.Contains(reason, crdt.AwaitsSecrets) {
		return false, nil
	}
	p, err := a.newSecretWriter(ctx, c, i)
	if err != nil {
		return false, err
	}
	n, err := p.reencrypt(ctx, "")
	if err != nil {
		return false, errors.Join(errors.New("encrypt its secrets for the nodes that run it now"), err)
	}
	if n > 0 {
		a.p.Note("re-encrypted %s of %s for %s", phrase.Count(n, "secret"), i.Name, phrase.Count(len(p.nodes), "node"))
	}
	return n > 0, nil
}
