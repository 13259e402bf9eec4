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

	"github.com/formthefog/formation/cmd/internal/tree"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/node/nodelog"
	"github.com/formthefog/formation/internal/protocol/api"
)

func newGuestsCommand(stdout, stderr io.Writer) *cobra.Command {
	cmd := &cobra.Command{
		Use: "guests", Short: "Shut down the VMs of this host",
		Long: `Shut down all VMs of this host, which otherwise outlive formd. To stop one instance, use form stop.`,
	}
	var file string
	stop := &cobra.Command{
		Use: "stop", Short: "Shut down every VM cleanly",
		Long: `Shut down every VM in the data directory cleanly, and wait until all have ended.
Their disks stay, and formd starts the VMs again at its next start.

This needs a stopped formd, without which a VM with copies cannot confirm its last writes. Prefer
formd guests shutdown. formd-guests.service runs this last when the host is shut down or rebooted.`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, _, err := config.Resolve(cmd.Flags(), file, config.HostEnv())
			if err != nil {
				return usageProblem(err)
			}
			return stopGuests(cmd.Context(), c.Data, stdout, nodelog.New(c, stderr))
		},
	}
	c := config.Default(config.HostEnv())
	stop.Flags().StringVar(&c.Data, "data", c.Data, "data directory of the node")
	stop.Flags().StringVar(&file, "config", "", "configuration file")
	cmd.AddCommand(newShutdownCommand(stdout, stderr), stop)
	return tree.Group(cmd)
}

func stopGuests(ctx context.Context, data string, stdout io.Writer, log *slog.Logger) error {
	if _, err := os.Stat(data); err != nil {
		return usageProblem(err)
	}
	lock, err := lockData(data)
	if err != nil {
		if _, ok := errors.AsType[*api.Problem](err); ok {
			return api.Problemf(api.ExitFailed, "formd is running with %s and would start the VMs again", data).
				WithHint("stop both with: formd guests shutdown; or stop formd first (systemctl stop formd); or stop one instance: form stop NAME")
		}
		if p := permissionProblem("--data", data, err); p != nil {
			return p
		}
		return err
	}
	defer lock.Close()
	return stopUnmanagedGuests(ctx, data, stdout, log)
}

// stopUnmanagedGuests needs the lock of the data directory.
func stopUnmanagedGuests(ctx context.Context, data string, stdout io.Writer, log *slog.Logger) error {
	stopped, err := fogvm.StopAll(ctx, filepath.Join(data, config.VMFolder), log)
	for _, id := range stopped {
		fmt.Fprintf(stdout, "stopped %s\n", id)
	}
	return err
}
