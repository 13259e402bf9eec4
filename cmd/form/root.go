package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/cmd/internal/protocol/tree"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

const rootLong = `form builds packs, ships them to a swarm and manages the instances that run there.

It connects to the formd that --api or FORM_API names, or else to the one on the default
socket. No command needs a local daemon: form can also connect directly to the peers in
--peer, FORM_PEER or the kit.

Longer spellings work too, such as form pack ship and form manage get status;
see form manage --help. At a terminal, everyday commands take a missing INSTANCE
from the Formfile in the current folder.

Exit codes: 0 done, 1 failed, 2 usage or invalid input, 3 not found, 4 daemon or peer
unreachable, 5 not allowed, 6 timed out.`

func newRootCommand(a *app) *cobra.Command {
	showVersion := false
	root := &cobra.Command{
		Use: "form", Short: "build packs, ship them and manage instances", Long: rootLong,
		SilenceErrors: true, SilenceUsage: true,
		Example: `  form kit init
  form node add root@203.0.113.7
  form ship nginx:1.27 --name web --public 80
  form logs web`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return tree.UnknownCommandError(cmd, args[0], args[1:]...)
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if showVersion {
				return newVersionCommand(a).RunE(cmd, args)
			}
			return cmd.Help()
		},
	}
	root.Flags().BoolVar(&showVersion, "version", false, "print the version, like form version")
	f := root.PersistentFlags()
	f.StringVar(&a.flags.api, "api", "", "unix socket of a formd, unix:///PATH (env FORM_API)")
	f.StringArrayVar(&a.flags.peers, "peer", nil, "connect directly to this multiaddr or ticket (env FORM_PEER; repeatable)")
	f.StringVar(&a.flags.ticket, "ticket", "", "ticket of the swarm, or domain of a public network (env FORM_TICKET)")
	f.StringVar(&a.flags.config, "config", "", "the kit's folder (env FORM_CONFIG)")
	f.BoolVar(&a.flags.json, "json", false, "print the result as JSON")
	f.BoolVarP(&a.flags.quiet, "quiet", "q", false, "print only the result, warnings and errors")
	f.BoolVar(&a.flags.debug, "debug", false, "print debug logs on stderr")
	f.DurationVar(&a.flags.timeout, "timeout", 0, "give up after this time, with exit code 6 (0: never)")

	cancel := context.CancelFunc(func() {})
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		if a.flags.timeout < 0 {
			return fmt.Errorf("--timeout: %s is negative", a.flags.timeout)
		}
		// Cobra would check these only later, when an error no longer counts as one of usage.
		if err := cmp.Or(cmd.ValidateRequiredFlags(), cmd.ValidateFlagGroups()); err != nil {
			return err
		}
		a.parsed, a.command = true, cmd.CommandPath()
		a.p.JSON, a.p.Quiet = a.flags.json, a.flags.quiet
		if a.flags.config != "" { // without it, a hint would act on another owner's instance of the same name
			a.p.KitFor = a.kitForHint
		}
		if a.flags.api != "" { // without it, a hint could act on another swarm
			a.p.Flags = []string{"--api", a.flags.api}
		}
		for _, peer := range a.flags.peers {
			if strings.HasPrefix(peer, "/") { // the others are tickets, which are secret
				a.p.Flags = append(a.p.Flags, "--peer", peer)
			}
		}
		if a.flags.timeout > 0 {
			var ctx context.Context
			ctx, cancel = a.withTimeout(cmd.Context(), a.flags.timeout)
			cmd.SetContext(ctx)
		}
		return nil
	}
	root.PersistentPostRun = func(cmd *cobra.Command, _ []string) {
		a.refreshWebhooks(cmd)
		cancel()
	}
	root.SetFlagErrorFunc(explainFlagError)
	addCommands(a, root)
	root.AddCommand(newCheckSyntaxCommand())
	addSpellings(a, root)
	addCommandGuesses(root)
	addFolderDefaults(a, root)
	usualHelp := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		if cmd == root {
			fmt.Fprint(cmd.OutOrStdout(), rootHelp(root))
		} else {
			usualHelp(cmd, args)
		}
	})
	return root
}

// addCommands adds the commands that help shows.
func addCommands(a *app, root *cobra.Command) {
	add := func(id, title string, builders ...func(*app) *cobra.Command) {
		root.AddGroup(&cobra.Group{ID: id, Title: title})
		for _, build := range builders {
			c := build(a)
			c.GroupID = id
			root.AddCommand(c)
		}
	}
	add("make", "Build and ship:", newShipCommand, newUpCommand, newDownCommand, newInitCommand, newNewCommand, newCommitCommand, newPackCommand, newBaseCommand)
	add("change", "Change instances:", newStartCommand, newStopCommand, newRestartCommand, newUpdateCommand, newUpgradeCommand, newScaleCommand,
		newRollbackCommand, newRmCommand, newEnvCommand, newSecretCommand, newDomainCommand, newSiteCommand, newJobsCommand)
	add("watch", "Watch instances:", newLsCommand, newStatusCommand, newLogsCommand, newInspectCommand, newExplainCommand, newURLsCommand,
		newReleasesCommand, newEventsCommand, newNotifyCommand, newTopCommand, newWaitCommand, newUICommand, newUsageCommand, newVerifyCommand)
	add("reach", "Connect to instances:", newExecCommand, newShellCommand, newSSHCommand, newCpCommand,
		newRunCommand, newSandboxCommand, newSSHConfigCommand, newProxyCommand, newForwardCommand)
	add("data", "Keep and move data:", newBackupsCommand, newRestoreCommand,
		newCheckpointCommand, newCloneCommand, newDiskCommand, newMoveCommand, newTakeoverCommand)
	add("swarm", "Manage the swarm:", newNodeCommand, newMemberCommand, newNetCommand, newDoctorCommand, newSimCommand)
	add("setup", "Set up:", newKitCommand, newKeyCommand, newMCPCommand, newConfigCommand, newVersionCommand)
	root.SetHelpCommandGroupID("setup")
	root.SetCompletionCommandGroupID("setup")
	tree.AddBuiltinCommands(root)
}

// newGroupCommand returns a command that only contains subcommands.
func newGroupCommand(use, short string, subs ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: use, Short: short}
	c.AddCommand(subs...)
	return tree.Group(c)
}

// runFunc is the RunE of a command.
type runFunc = func(cmd *cobra.Command, args []string) error

// onSwarm runs f with the connection to the swarm.
func (a *app) onSwarm(f func(context.Context, *client.Client, []string) error) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		return a.withSwarm(cmd.Context(), func(c *client.Client) error { return f(cmd.Context(), c, args) })
	}
}

// onEachInstance is onInstance for a listing. Without an argument, it runs f for each of the caller's instances.
func (a *app) onEachInstance(f func(context.Context, *client.Client, api.Instance, []string) error) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			return a.onInstance(f)(cmd, args)
		} else if a.p.JSON { // its rows do not name their instance
			return usererr.Errorf(api.ExitUsage, "%s takes one INSTANCE with --json", cmd.CommandPath()).Hint("to list them: {form ls --json}")
		}
		return a.withSwarm(cmd.Context(), func(c *client.Client) error {
			owner, err := c.Owner()
			if err != nil {
				return err
			}
			all, err := c.API().Instances(cmd.Context(), &owner)
			if err == nil && len(all) == 0 {
				a.p.Note("you have no instances")
			}
			slices.SortFunc(all, func(x, y api.Instance) int { return strings.Compare(x.Name, y.Name) })
			for n, i := range all {
				if !stmt.IsLabel(i.Name) { // it could control the terminal
					return usererr.Errorf(api.ExitFailed, "the node lists an instance with the invalid name %.80q", i.Name)
				}
				fmt.Fprintf(a.stdout, "%s%s:\n", textIf(n > 0, "\n"), i.Name)
				failure := f(cmd.Context(), c, i, args)
				if cmd.Context().Err() != nil {
					return cmd.Context().Err()
				} else if failure != nil {
					err = usererr.ExitStatus(a.reportError(failure))
				}
			}
			return err
		})
	}
}

// onInstance runs f with the whole instance that the first argument names.
func (a *app) onInstance(f func(context.Context, *client.Client, api.Instance, []string) error) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		return a.withWholeInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance) error { return f(cmd.Context(), c, i, args) })
	}
}

// onStore runs f with this machine's pack store.
func (a *app) onStore(f func(context.Context, *store.Store, []string) error) runFunc {
	return func(cmd *cobra.Command, args []string) error {
		return a.withStore(cmd.Context(), func(s *store.Store) error { return f(cmd.Context(), s, args) })
	}
}

// argsBetween accepts low to high arguments; high < 0 means no limit. what describes them in
// errors, and hints follow the usage.
func argsBetween(low, high int, what string, hints ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) >= low && (high < 0 || len(args) <= high) {
			return nil
		}
		e := usererr.Errorf(api.ExitUsage, "%s takes %s; %d given", cmd.CommandPath(), what, len(args)).
			Hint("usage: %s", cmd.UseLine())
		for _, h := range hints {
			e.Hint("%s", h)
		}
		return e
	}
}

func noArgs() cobra.PositionalArgs { return argsBetween(0, 0, "no arguments") }

// argOr returns args[n], or fallback if that optional argument is missing.
func argOr(args []string, n int, fallback string) string {
	if n < len(args) {
		return args[n]
	}
	return fallback
}

// commandWords returns the words of a command's path that follow "form".
func commandWords(path string) []string { return strings.Fields(strings.TrimPrefix(path, "form")) }

// kitForHint returns the --config of a command in a hint. A limited key cannot grant rights, and form does not know
// its owner's kit. A folder without a kit cannot run form mcp init either.
func (a *app) kitForHint(c advice.Command) string {
	if c.Is("key delegate", "key device add") && a.getenv("FORM_OWNER") != "" || c.Is("mcp") && a.hasNoKit() {
		return ""
	}
	return a.flags.config
}
