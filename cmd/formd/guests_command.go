package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/config"
	"github.com/formthefog/formation/cmd/internal/tree"
	"github.com/formthefog/formation/fogvm"
)

// vmFolder is where the run directories of VMs are, below the data directory.
const vmFolder = "vms"

func newGuestsCommand(stdout, stderr io.Writer) *cobra.Command {
	cmd := &cobra.Command{
		Use: "guests", Short: "Act on the virtual machines of a node that is stopped",
		Long: `Act on the virtual machines that a stopped formd has left running. While formd runs,
form manage does this.`,
	}
	var file string
	stop := &cobra.Command{
		Use: "stop", Short: "Shut down every virtual machine in order",
		Long: `Shut down every virtual machine in the data directory in order, and return when all
have ended. Their disks stay, and formd starts the machines again when it starts.

formd-guests.service runs this when the host is shut down or rebooted.`,
		Args: func(_ *cobra.Command, args []string) error { return usage(noArgs(args)) },
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, _, err := config.Resolve(cmd.Flags(), file, config.HostEnv())
			if err != nil {
				return usage(err)
			}
			return stopGuests(cmd.Context(), c.Data, stdout, newLogger(c, stderr))
		},
	}
	c := config.Default(config.HostEnv())
	stop.Flags().StringVar(&c.Data, "data", c.Data, "data directory of the node")
	stop.Flags().StringVar(&file, "config", "", "configuration file")
	cmd.AddCommand(stop)
	return tree.Group(cmd)
}

func stopGuests(ctx context.Context, data string, stdout io.Writer, log *slog.Logger) error {
	if _, err := os.Stat(data); err != nil {
		return usage(err)
	}
	lock, err := lockData(data)
	if err != nil {
		var p *api.Problem
		if errors.As(err, &p) {
			return api.Problemf(api.ExitFailed, "formd runs with %s and would start the machines again", data).
				WithHint("stop formd first (systemctl stop formd), or stop one instance: form manage stop NAME")
		}
		return err
	}
	defer lock.Close()
	stopped, err := fogvm.StopAll(ctx, filepath.Join(data, vmFolder), log)
	for _, id := range stopped {
		fmt.Fprintf(stdout, "stopped %s\n", id)
	}
	return err
}
