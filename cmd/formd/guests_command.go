package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/node/self/nodelog"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/tree"
	"github.com/formthefog/formation/fogvm/vmhost"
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
	stopped, err := vmhost.StopAll(ctx, filepath.Join(data, config.VMFolder), log)
	for _, id := range stopped {
		fmt.Fprintf(stdout, "stopped %s\n", id)
	}
	return err
}

// Limits of --move-timeout, and how much longer formd may take to answer.
const (
	defaultMoveTimeout = 3 * time.Minute
	maxMoveTimeout     = 12 * time.Hour
	shutdownAnswerTime = 30 * time.Second
)

func newShutdownCommand(stdout, stderr io.Writer) *cobra.Command {
	var file string
	var limit time.Duration
	cmd := &cobra.Command{
		Use: "shutdown", Short: "Move replicas with copies away, then stop the VMs and formd",
		Long: `Prepare the host for a shutdown or a reboot. The running formd first moves each replica with copies
to another node, if one can run it. It then shuts the other VMs down cleanly, and ends.
Their disks stay, and formd starts them again at its next start. Replicas that moved stay on their new nodes.

If formd is not running, this command only shuts the VMs down.
formd-handover.service runs it when the host is shut down or rebooted.`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, _, err := config.Resolve(cmd.Flags(), file, config.HostEnv())
			if err != nil {
				return usageProblem(err)
			}
			if limit < 0 || limit > maxMoveTimeout {
				return api.Problemf(api.ExitUsage, "--move-timeout %s is out of range", limit).WithHint("choose between 0 and 12h, such as 3m")
			}
			return shutDownNode(cmd.Context(), c, limit, stdout, nodelog.New(c, stderr))
		},
	}
	c := config.Default(config.HostEnv())
	cmd.Flags().StringVar(&c.Data, "data", c.Data, "data directory of the node")
	cmd.Flags().StringVar(&c.API, "api", c.API, "the API's unix socket, unix:///PATH")
	cmd.Flags().StringVar(&file, "config", "", "configuration file")
	cmd.Flags().DurationVar(&limit, "move-timeout", defaultMoveTimeout, "how long the moves may take together; 0 moves nothing")
	return cmd
}

func shutDownNode(ctx context.Context, c config.Config, limit time.Duration, stdout io.Writer, log *slog.Logger) error {
	data, err := filepath.Abs(c.Data)
	if err != nil {
		return usageProblem(err)
	}
	lock, err := os.Open(filepath.Join(data, "lock"))
	if err != nil {
		return stopGuests(ctx, c.Data, stdout, log) // it explains the problem, if there is one
	}
	defer lock.Close()
	err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		if err := requestShutdown(ctx, c.Socket(), data, limit, stdout); err != nil {
			return err
		}
		// Waiting in the kernel gets the lock before a formd that a supervisor starts again.
		for err = unix.EINTR; errors.Is(err, unix.EINTR); {
			err = unix.Flock(int(lock.Fd()), unix.LOCK_EX)
		}
	}
	if err != nil {
		return fmt.Errorf("wait for formd to end: %w", err)
	}
	return stopUnmanagedGuests(ctx, data, stdout, log) // formd may have been killed meanwhile
}

func requestShutdown(ctx context.Context, socket, data string, limit time.Duration, stdout io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, limit+shutdownAnswerTime)
	defer cancel()
	client := api.NewClient(api.UnixDialer(socket))
	defer client.Close()
	answer, err := client.ShutDown(ctx, api.ShutdownRequest{Data: data, MoveSeconds: uint16(math.Ceil(limit.Seconds()))})
	switch api.ExitCode(err) {
	case api.ExitOK:
	case api.ExitUnreachable, api.ExitTimeout, api.ExitNotFound:
		return api.Problemf(api.ExitCode(err), "formd is running with %s, but did not accept the request at %s: %v", data, socket, err).
			WithHint("check --api; or stop formd, and run: formd guests stop")
	default:
		return err
	}
	for _, r := range answer.Replicas {
		if r.To != "" {
			fmt.Fprintf(stdout, "moved %s/%d to %s\n", r.Name, r.Slot, r.To)
		} else {
			fmt.Fprintf(stdout, "%s/%d has not moved, and stops with the host\n", r.Name, r.Slot)
		}
	}
	return nil
}
