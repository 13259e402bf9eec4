// Command formd is the daemon of a Formation node. It joins a network, stores its share of the
// packs, runs the VMs that are placed on it, and serves the API. It only connects the packages that
// make the decisions.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime"
	"runtime/debug"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/tree"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmproc"
	"github.com/formthefog/formation/internal/tools"
)

// version is set by the linker; see versionText.
var version = ""

func main() {
	if err := tools.AddSbinToPath(); err != nil {
		fmt.Fprintln(os.Stderr, "formd: PATH:", err)
	}
	os.Exit(Main(os.Args[1:], os.Stdout, os.Stderr))
}

// Main runs one command line and returns its exit code. Results go to stdout, messages to stderr.
func Main(args []string, stdout, stderr io.Writer) int {
	cmd := newRoot(stdout, stderr)
	cmd.SetArgs(args)
	err := cmd.ExecuteContext(context.Background())
	if err == nil {
		return api.ExitOK
	}
	if errors.Is(err, errHostShutdown) {
		return exitStayDown
	}
	fmt.Fprintf(stderr, "formd: %v\nhint: %s\n", err, hintFor(err))
	return api.ExitCode(err)
}

// hintFor returns the error's own hint, or a general one for its kind.
func hintFor(err error) string {
	var p *api.Problem
	switch {
	case errors.As(err, &p) && p.Hint != "":
		return p.Hint
	case errors.Is(err, syscall.EADDRINUSE):
		return "another program listens there (ss -ltnp shows which); choose a free port, or 0 for any"
	case errors.Is(err, fs.ErrPermission):
		return "check the owner and mode of that path, or run formd as another user"
	case errors.Is(err, stmt.ErrTicket):
		return identity.InvalidTicketHint
	case errors.Is(err, syscall.EROFS):
		return "choose a writable folder; under systemd, allow that one with ReadWritePaths= in: systemctl edit formd"
	case errors.Is(err, syscall.ENOSPC):
		return "free some space, or move --data to another disk"
	}
	switch api.ExitCode(err) {
	case api.ExitUsage:
		return "formd --help lists the commands, and formd run --help the flags; docs/formd.toml explains every key"
	case api.ExitNotFound:
		return "check the path"
	case api.ExitNotAllowed:
		return "to get a ticket, run this on a node that has the root key: form net invite --role node"
	}
	return "--log-level debug shows more details"
}

// usageProblem marks an error as a usage or configuration error. A missing file is ExitNotFound.
func usageProblem(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrNotExist):
		return api.Problemf(api.ExitNotFound, "%v", err).WithHint("check the path, or create a configuration file: form kit operator config")
	case errors.Is(err, stmt.ErrTicket):
		return identity.InvalidTicketProblem(config.Config{}, err)
	}
	return api.Problemf(api.ExitUsage, "%v", err)
}

func newRoot(stdout, stderr io.Writer) *cobra.Command {
	root := &cobra.Command{
		Use:   "formd",
		Short: "The daemon of a Formation node",
		Long: `formd joins a network, stores packs, runs VMs and serves the API.

Exit codes: 0 done, 1 failed, 2 usage or invalid configuration, 3 not found,
4 unreachable, 5 not allowed, 6 timed out.`,
		SilenceUsage:  true,
		SilenceErrors: true,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				return tree.UnknownCommandError(cmd, args[0], args[1:]...)
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	root.SetOut(stdout)
	root.SetErr(stderr)
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return usageProblem(err) })
	root.AddCommand(newRunCommand(stdout, stderr), newVMCommand(), newGuestsCommand(stdout, stderr), newBaseCommand(stdout),
		newConfigCommand(stdout), newKeyCommand(stdout, stderr), newStateCommand(stdout), newVersionCommand(stdout))
	tree.AddBuiltinCommands(root)
	return root
}

func noArgs(_ *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usageProblem(fmt.Errorf("unexpected argument %q", args[0]))
	}
	return nil
}

func newRunCommand(stdout, stderr io.Writer) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "run",
		Short: "Run a node until it receives a signal to stop",
		Long: `Run a node until SIGTERM, SIGINT or SIGHUP; a second signal exits at once.

When it is ready it prints one line on stdout:
  ready peer=PEER api=SOCKET listen=MULTIADDR,...

Flags override the configuration file, which is the first of --config,
$SECRET_PATH, /etc/formd/formd.toml and $XDG_CONFIG_HOME/formd/formd.toml.`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, file, err := config.Resolve(cmd.Flags(), file, config.HostEnv())
			if errors.Is(err, stmt.ErrTicket) {
				return identity.InvalidTicketProblem(c, err)
			}
			if err != nil {
				return usageProblem(err)
			}
			return run(cmd.Context(), c, file, stdout, stderr)
		},
	}
	c := config.Default(config.HostEnv())
	config.BindFlags(cmd.Flags(), &c)
	cmd.Flags().StringVar(&file, "config", "", "configuration file")
	return cmd
}

func newVMCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "vm DIR",
		Short:  "Run the shim of one VM (started by formd run)",
		Hidden: true,
		Args:   func(c *cobra.Command, args []string) error { return usageProblem(cobra.ExactArgs(1)(c, args)) },
		RunE: func(cmd *cobra.Command, args []string) error {
			return vmproc.Run(cmd.Context(), args[0])
		},
	}
}

func newConfigCommand(stdout io.Writer) *cobra.Command {
	cmd := &cobra.Command{Use: "config", Short: "Check configuration files"}
	cmd.AddCommand(&cobra.Command{
		Use:   "check [FILE]",
		Short: "Check a configuration file without running anything",
		Args:  func(c *cobra.Command, args []string) error { return usageProblem(cobra.MaximumNArgs(1)(c, args)) },
		RunE: func(_ *cobra.Command, args []string) error {
			env := config.HostEnv()
			explicit := ""
			if len(args) == 1 {
				explicit = args[0]
			}
			path := config.FindFile(explicit, env)
			if path == "" {
				return api.Problemf(api.ExitNotFound, "there is no configuration file").
					WithHint("give its path, or create one: form kit operator config")
			}
			c, err := config.Load(path, config.Default(env))
			if err != nil {
				return usageProblem(err)
			}
			if err := c.Validate(); err != nil {
				return usageProblem(config.AddFilePositions(path, err))
			}
			fmt.Fprintf(stdout, "%s: ok\n", path)
			return nil
		},
	})
	return tree.Group(cmd)
}

func newVersionCommand(stdout io.Writer) *cobra.Command {
	asJSON := false
	cmd := &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Args:  noArgs,
		RunE: func(*cobra.Command, []string) error {
			if asJSON {
				return json.NewEncoder(stdout).Encode(map[string]string{
					"version": versionText(), "go": runtime.Version(), "os": runtime.GOOS, "arch": runtime.GOARCH,
				})
			}
			_, err := fmt.Fprintf(stdout, "formd %s\n", versionText())
			return err
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print the answer as JSON")
	return cmd
}

// versionText returns the version from the linker, or else from the module or the commit.
func versionText() string {
	if version != "" {
		return version
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}
	text := "devel"
	if v := info.Main.Version; v != "" && v != "(devel)" {
		return v
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" && len(s.Value) >= 12 {
			text += "+" + s.Value[:12]
		}
	}
	return text
}
