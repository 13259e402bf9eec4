package main

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/sandbox"
	"github.com/formthefog/formation/cmd/internal/owner/front/e2bserver"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/fence"
)

const maxSpares = 32

func newSandboxCommand(a *app) *cobra.Command {
	var cfg sandbox.Config
	var listen, egress string
	serve := &cobra.Command{
		Use: "serve", Short: "serve sandboxes to programs that use E2B's SDK", Args: argsBetween(0, 0, "no arguments"),
		Long: `Speaks E2B's protocol on this machine, and prints the variables that lead the SDK there. It
serves until you stop it. Each sandbox is a new VM in your swarm, and outlives this command.

The key stays the same from run to run. To replace it, delete sandbox-key.json in your kit.`,
		Example: `  form sandbox serve >sandbox.env
  form sandbox serve --listen 127.0.0.1:8710 --template python:3.13 --egress 'pypi.org,*.pythonhosted.org'`,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if cfg.Fence.Egress, err = fence.ParseEgress(egress); err != nil {
				return usererr.Errorf(api.ExitUsage, "--egress: %w", err)
			} else if cfg.Spares < 0 || cfg.Spares > maxSpares {
				return usererr.Errorf(api.ExitUsage, "--spares: %d is not between 0 and %d", cfg.Spares, maxSpares)
			}
			return a.serveSandboxes(cmd.Context(), listen, cfg)
		},
	}
	f := serve.Flags()
	f.StringVar(&listen, "listen", "127.0.0.1:0", "loopback address and port; port 0 chooses a free one")
	f.StringVar(&cfg.Template, "template", "", "pack or image of the sandboxes that name none (default: plain Debian)")
	f.IntVar(&cfg.Spares, "spares", 1, "number of such sandboxes to start ahead")
	f.StringVar(&egress, "egress", "any", "the most that a sandbox may reach: any, none, or names and networks")
	f.BoolVar(&cfg.Fence.Isolated, "isolated", true, "keep the sandboxes off the mesh, and so away from your apps")
	(*replicateFlag)(&cfg.Replicate).addFlag(f, " (default: the template's)")
	(*hostsFlag)(&cfg.On).addFlag(f, " (default: the kit's)")
	return newGroupCommand("sandbox", "run an AI agent's code in short-lived VMs", serve)
}

func (a *app) serveSandboxes(ctx context.Context, listen string, cfg sandbox.Config) error {
	listener, err := e2bserver.Listen(listen)
	if err != nil {
		return err
	}
	defer listener.Close() // Run has usually done so
	swarm, err := a.newRedialer(true)
	if err != nil {
		return err
	}
	defer swarm.Close()
	cfg.Swarm = swarm
	pool, err := sandbox.NewPool(ctx, cfg)
	if err != nil {
		return err
	}
	key, err := e2bserver.LoadKey(filepath.Join(a.kitDir().Config, "sandbox-key.json"))
	if err != nil {
		return err
	}
	address := "http://" + listener.Addr().String()
	err = a.p.Event(map[string]string{"api_url": address, "sandbox_url": address, "api_key": key},
		fmt.Sprintf("export E2B_API_URL=%s\nexport E2B_SANDBOX_URL=%[1]s\nexport E2B_API_KEY=%s", address, key))
	if err != nil {
		return err
	}
	a.p.Note("serving sandboxes at %s until you press Ctrl-C", address)
	return e2bserver.New(e2bserver.Config{Listener: listener, Key: key, Swarm: swarm, Pool: pool, Logger: a.logger()}).Run(ctx)
}
