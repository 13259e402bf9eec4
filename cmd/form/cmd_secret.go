package main

import (
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	storerun "github.com/formthefog/formation/store/run"
)

func newSecretCommand(a *app) *cobra.Command {
	c := newGroupCommand("secret", "manage the secrets of an instance",
		newSecretSetCommand(a), newSecretGetCommand(a), newSecretLsCommand(a), newSecretRmCommand(a), newSecretSyncCommand(a))
	c.Long = `form encrypts a secret on this machine, for your own key and for the nodes that run the
instance. Those nodes pass it on to the instance's standbys; form secret ls lists all who can
read it. The guest gets it as the file /run/secrets/KEY before the entrypoint starts, and
again whenever it changes.

When a replica moves, the new node gets the secret from a node that still has it.
If there is none, the replica waits for form secret sync.`
	return c
}

type secretOptions struct {
	env       bool
	envGiven  bool
	file      string
	wait      bool
	waitGiven bool
	noRestart bool
	instance  string // for hints; "" if the secret comes from a flag of form ship
}

// inputHints returns the command that reads key's value from standard input, and the flag that
// reads it from a file.
func (o secretOptions) inputHints(key string) (command advice.Text, flag string) {
	if o.instance == "" {
		return advice.Textf("{form ship --secret %s}", key), "--secret " + key + "=FILE"
	}
	return advice.Textf("{form secret set %s %s}", o.instance, key), "--from-file FILE"
}

func newSecretSetCommand(a *app) *cobra.Command {
	var o secretOptions
	c := &cobra.Command{
		Use: "set INSTANCE KEY", Short: "set a secret of an instance",
		Long: `Reads the value from standard input, from --from-file, or from a prompt on the terminal. One
trailing line break is removed from standard input; a file is used byte for byte. A value can
have at most 4096 bytes.

The command waits until the replicas that serve have the new file; with --wait, also those that
are starting or asleep. If the secret is a variable (--env), it restarts the replicas in turn, and
waits until they are ready. To change several variables with one restart, add --no-restart to all
but the last.`,
		Example: `  pwgen 32 1 | form secret set web DB_PASSWORD
  form secret set web tls.key --from-file tls.key`,
		Args: argsBetween(2, 2, "an INSTANCE and a KEY; the value comes on standard input"),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.instance, o.envGiven, o.waitGiven = args[0], cmd.Flags().Changed("env"), cmd.Flags().Changed("wait")
			for i, arg := range args {
				// The text after = may be the secret, so do not print it.
				if key, _, both := strings.Cut(arg, "="); both {
					return usererr.Errorf(api.ExitUsage, "a value on the command line can be read by every user of this machine").
						Hint("type it, or pipe it in: {form secret set %s %s}", args[1-i], key)
				}
			}
			return a.runSecretSet(cmd.Context(), args[0], args[1], o)
		},
	}
	c.Flags().BoolVar(&o.env, "env", false, "also pass the secret to the entrypoint as an environment variable")
	addWaitFlags(c.Flags(), &o.wait, "the replicas have the new file")
	c.Flags().BoolVar(&o.noRestart, "no-restart", false, noRestartUsage)
	c.Flags().StringVar(&o.file, "from-file", "", "read the value from a file")
	return c
}

const noRestartUsage = "leave the running program its variables until its next start"

func newSecretGetCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "get INSTANCE NAME", Short: "print the value of a secret, or of a compose service's variable",
		Long: `Decrypts the value of the release that serves, with the owner's key. No VM needs to run. The output
is the value byte for byte; only a terminal gets a line break after it.`,
		Example: "  form secret get shop-web APP_KEY\n  form secret get web tls.key > tls.key",
		Args:    argsBetween(2, 2, "an INSTANCE and a NAME"),
		RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, args []string) error {
			s, err := secrets.Read(ctx, c, i, args[1])
			if err != nil {
				return err
			}
			if a.p.JSON { // JSON cannot have every byte in a string
				return a.p.PrintResult(map[string]any{"name": s.Name, "env": s.Env, "value": string(s.Value), "base64": base64.StdEncoding.EncodeToString(s.Value)}, nil)
			}
			if cli.IsTerminal(a.stdout) {
				s.Value = append(bytes.TrimSuffix(s.Value, []byte("\n")), '\n')
			}
			_, err = a.stdout.Write(s.Value)
			return err
		}),
	}
}

// addBundledVariables adds the names inside a bundle to a list of secrets, if the key can read them.
func (a *app) addBundledVariables(ctx context.Context, c *client.Client, i api.Instance, list []api.Secret) []api.Secret {
	bundle := slices.IndexFunc(list, func(s api.Secret) bool { return storerun.IsVariablesSecret(s.Name) })
	if bundle < 0 {
		return list
	}
	all, err := secrets.ReadAll(ctx, c, i)
	if err != nil {
		a.p.Note("the variables in %s are not listed: %v", list[bundle].Name, err)
	}
	for _, s := range all {
		if !slices.ContainsFunc(list, func(o api.Secret) bool { return o.Name == s.Name }) {
			row := list[bundle]
			row.Name, row.Env = s.Name, s.Env
			list = append(list, row)
		}
	}
	return list
}

func newSecretLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "ls [INSTANCE]", Short: "list the secrets of one or all instances, without their values", Args: argsBetween(0, 1, "at most one INSTANCE"),
		RunE: a.onEachInstance(func(ctx context.Context, c *client.Client, i api.Instance, _ []string) error {
			return a.runSecretLs(ctx, c, i)
		}),
	}
}

func newSecretRmCommand(a *app) *cobra.Command {
	var noRestart bool
	c := &cobra.Command{
		Use: "rm INSTANCE KEY", Short: "remove a secret from an instance", Args: argsBetween(2, 2, "an INSTANCE and a KEY"),
		Long: "If the secret is a variable, the command restarts the replicas in turn, and waits until they are ready.",
		RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, args []string) error {
			change := secrets.Change{Name: args[1], Remove: true, NoRestart: noRestart}
			if err := secrets.PlanChange(ctx, c, i, change); err != nil {
				return err
			}
			done, err := secrets.Apply(ctx, c, i, change)
			if !done.IsSigned {
				return err
			}
			return errors.Join(a.answerChange(i, "secret "+args[1]+" is removed"), err)
		}),
	}
	c.Flags().BoolVar(&noRestart, "no-restart", false, noRestartUsage)
	return c
}

func newSecretSyncCommand(a *app) *cobra.Command {
	var o syncOptions
	c := &cobra.Command{
		Use: "sync INSTANCE", Short: "re-encrypt an instance's secrets for the nodes that run it now",
		Long: `If every node that could read an instance's secrets is gone, its new replicas wait. This
command decrypts the secrets with your key, and encrypts them for the nodes that run the
replicas now. It also sends them the values of --env and the commands of jobs.

For a confidential instance, it gives the instance's key to the guests that wait for it with valid
evidence. That is needed only if no other guest has the key, as after a power cut on all hosts.
Such a guest also refuses a disk that is older than its last one, until you add --accept-disk.`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("replica") {
				o.replica = -1
			} else if !o.acceptDisk || o.replica < 0 {
				return usererr.Errorf(api.ExitUsage, "--replica needs --accept-disk, and a number of 0 or more")
			}
			return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error {
				n, err := secrets.Sync(cmd.Context(), c, i) // the nodes of a confidential instance need that of its backups
				if err != nil {
					return err
				}
				if i.Confidential || o.acceptDisk {
					return a.runKeySync(cmd.Context(), c, i, o)
				}
				sent := textIf(n.Variables > 0, " and "+phrase.Count(n.Variables, "variable")+" sent")
				return a.answerChange(i, fmt.Sprintf("%d of %d secrets encrypted again%s, for %s", n.Encrypted, n.Secrets, sent, phrase.Count(n.Nodes, "node")))
			})
		},
	}
	c.Flags().BoolVar(&o.acceptDisk, "accept-disk", false, "confidential: let replicas go on with an older or empty disk, and give up their later data")
	c.Flags().IntVar(&o.replica, "replica", 0, "with --accept-disk: only this replica (default: those that refuse their disks)")
	c.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask")
	return c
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
	if err := edit.CheckSecret(key, nil, o.env); err != nil {
		return err
	}
	value, err := a.readSecretValue(key, o)
	if err == nil {
		err = edit.CheckSecret(key, value, o.env)
	}
	if err != nil {
		return err
	}
	return a.withWholeInstance(ctx, instance, func(c *client.Client, i api.Instance) error {
		done, err := secrets.Apply(ctx, c, i, secrets.Change{Name: key, Value: value, Env: ifGiven(o.envGiven, o.env), NoRestart: o.noRestart})
		if !done.IsSigned {
			return err
		}
		if err == nil && o.wait && o.waitGiven {
			err = await.Secret(ctx, c, i.ID, key, value)
		} else if err == nil && o.wait {
			err = await.SecretInUse(ctx, c, i.ID, key, value)
		}
		readers := phrase.Count(done.Nodes, "node")
		if i.Confidential {
			readers = "its guests"
		}
		return errors.Join(a.answerChange(i, fmt.Sprintf("secret %s is set, for %s", key, readers)), err)
	})
}

func (a *app) runSecretLs(ctx context.Context, c *client.Client, i api.Instance) error {
	list, err := secrets.List(ctx, c, i)
	if err != nil {
		return err
	}
	var audience readers.Audience
	var keepers readers.SecretKeepers
	if len(list) > 0 { // these ask all nodes
		if audience, err = readers.FindAudience(ctx, c, i); err != nil {
			return err
		}
		if keepers, err = readers.FindSecretKeepers(ctx, c, i); err != nil {
			return err
		}
	}
	parties := slices.DeleteFunc(audience.Readers, func(r readers.Reader) bool { return !r.Secrets })
	type listed struct {
		api.Secret
		Readers   []readers.Reader `json:"readers"`
		Simulated bool             `json:"simulated,omitempty"`
	}
	out, signed := []listed{}, len(list)
	list = a.addBundledVariables(ctx, c, i, list)
	for n, s := range list {
		out = append(out, listed{s, parties, i.Simulated})
		if n < signed && secrets.AwaitsRestart(i, s) && !a.p.JSON {
			defer a.p.Note("the variable %s was signed after the app started; to apply it: {form restart %s}", s.Name, i.Name)
		}
	}
	// Scripts count the lines of the table, so the readers follow on standard error.
	if len(list) > 0 && !a.p.JSON {
		var text strings.Builder
		writeReaders(&text, "who can read them:", parties)
		defer a.p.Note("%s", strings.TrimSuffix(text.String()+audience.Gap, "\n"))
	}
	return answerTable(a, out, []string{"NAME", "SET", "FOR", "ENV"}, func(s listed) []string {
		readers := phrase.Count(len(keepers.Of(s.Secret)), "node")
		if i.Confidential && s.Name != appspec.BackupsSecret {
			readers = "its guests"
		}
		return []string{s.Name, s.SetAt.Format(time.RFC3339), readers, yesOrNo(s.Env)}
	})
}
