package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newProxyCommand(a *app) *cobra.Command {
	c := &cobra.Command{
		Use: "proxy HOST PORT", Short: "connect standard input and output to a TCP port of an instance",
		Long: `Connects standard input and output to a TCP port of a guest, for example as an ssh
ProxyCommand. The owner can reach any port, EXPOSEd or not. HOST is an instance's name or ID,
one replica (name/0), or a name or address on the mesh.

If the guest answers on the mesh, the connection is encrypted end to end. Otherwise it goes
through a stream to the replica's host.`,
		Example: `  ssh -o ProxyCommand='form proxy %h %p' bigdog@hello-server
  printf 'GET / HTTP/1.0\r\n\r\n' | form proxy hello-server/1 8080`,
		Args: argsBetween(2, 2, "a HOST and a PORT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			port, err := parsePort(args[1])
			if err != nil && strings.Trim(args[0], "0123456789:") == "" {
				return usererr.Errorf(api.ExitUsage, "%w", err).Hint("to open a local port: {form forward %s %s}", args[0], args[1])
			} else if err != nil {
				return err
			}
			if a.isInteractive() {
				a.p.Note("what you type goes to that port; to open a local port instead: {form forward %s %s}", args[1], args[0])
			}
			return a.withInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
				conn, err := a.dialGuest(cmd.Context(), c, i, h, port)
				if err != nil {
					return err
				}
				ctx, done := guests.NewWatch(cmd.Context(), c, i.ID, guestPollInterval).Track(cmd.Context(), conn)
				defer done()
				return pipeStdio(ctx, conn, a.stdin, a.stdout)
			})
		},
	}
	a.addViaFlag(c.Flags())
	return c
}

func parsePort(s string) (int, error) {
	p, err := strconv.Atoi(s)
	if err != nil || p < 1 || p > 65535 {
		return 0, usererr.Errorf(api.ExitUsage, "%q is not a port (1–65535)", s)
	}
	return p, nil
}

// dialGuest connects to a port of the best replica that answers.
func (a *app) dialGuest(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, port int) (conn *guests.Conn, err error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	err = c.TryReplicas(ctx, i, h, func(r api.Replica) error {
		mesh := false
		raw, err := guests.DialService(ctx, appinfo.AsService(i, h.Service), port, func(port int) (raw net.Conn, err error) {
			raw, mesh, err = a.dialReplica(ctx, c, i, r, h, port)
			return raw, err
		})
		if err == nil {
			conn = &guests.Conn{Conn: raw, Name: fmt.Sprintf("%s/%d", i.Name, r.Slot), Replica: r, Mesh: mesh}
		}
		return err
	})
	return conn, err
}

// pipeStdio copies in both directions until the guest closes its side or ctx ends; then it returns
// the cause of ctx, if any. EOF on in becomes a half-close, so that replies still arrive.
func pipeStdio(ctx context.Context, conn net.Conn, in io.Reader, out io.Writer) error {
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	sent := make(chan error, 1)
	go func() {
		_, err := io.Copy(conn, in)
		if half, ok := conn.(interface{ CloseWrite() error }); ok {
			_ = half.CloseWrite() // fails only if the guest has already closed
		}
		sent <- err
	}()
	_, err := io.Copy(out, conn)
	defer conn.Close() // the guest has closed its side
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return fmt.Errorf("connection to the guest: %w", err)
	}
	// The guest has sent everything. A sender that is still blocked on in ends with the process.
	select {
	case err = <-sent:
	default:
	}
	return err
}

// guestPollInterval is how often a command with open connections checks the replicas.
var guestPollInterval = 3 * time.Second
