package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/wakeup"
)

func newForwardCommand(a *app) *cobra.Command {
	c := &cobra.Command{
		Use: "forward [LOCAL:]PORT HOST", Short: "forward a local TCP port to an instance",
		Long: `Listens on 127.0.0.1 and forwards every connection to a TCP port of a guest, until you
interrupt it. The listening address is printed on stdout.

LOCAL defaults to PORT, or to a free port if PORT is in use. LOCAL 0 always picks a free
port. Each new connection goes to a replica that answers, unless HOST names one.

The forward survives releases, moves and the death of a node. If you delete the instance and
create another with the same name, start form forward again.`,
		Example: "  form forward 8080 hello-server\n  form forward 9000:8080 hello-server/1",
		Args:    argsBetween(2, 2, "a [LOCAL:]PORT and a HOST"),
		RunE: func(cmd *cobra.Command, args []string) error {
			local, port, err := parseForward(args[0])
			if err != nil {
				if _, _, swapped := parseForward(args[1]); swapped == nil {
					return usererr.Errorf(api.ExitUsage, "%w", err).Hint("the port comes first: {form forward %s %s}", args[1], args[0])
				}
				return err
			}
			return a.withInstance(cmd.Context(), args[1], func(c *client.Client, i api.Instance, h client.Ref) error {
				return a.runForward(cmd.Context(), c, i, h, local, port)
			})
		},
	}
	a.addViaFlag(c.Flags())
	return c
}

// parseForward reads [LOCAL:]PORT; local is -1 when it was not given.
func parseForward(s string) (local, port int, err error) {
	l, p, ok := strings.Cut(s, ":")
	if !ok {
		port, err = parsePort(s)
		return -1, port, err
	}
	if local, err = strconv.Atoi(l); err != nil || local < 0 || local > 65535 {
		return 0, 0, usererr.Errorf(api.ExitUsage, "%q is not a local port (0–65535)", l)
	}
	port, err = parsePort(p)
	return local, port, err
}

func listenLocal(local, port int) (net.Listener, error) {
	want := local
	if local < 0 {
		want = port
	}
	l, err := net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(want)))
	if err != nil && local < 0 {
		l, err = net.Listen("tcp", "127.0.0.1:0")
	}
	if err != nil {
		return nil, usererr.Errorf(api.ExitFailed, "listen: %w", err).Hint("to pick a free local port, write the port as 0:%d", port)
	}
	return l, nil
}

func (a *app) runForward(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, local, port int) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	if i.Confidential {
		if err := c.RefuseLocked(ctx, i.ID); err != nil {
			return err
		}
	}
	swarm, err := a.newRedialer(false)
	if err != nil {
		return err
	}
	defer swarm.Close()
	// Connect now, so that it knows other nodes before this one can fail.
	if err := swarm.Use(ctx, func(*client.Client) error { return nil }); err != nil {
		return err
	}
	l, err := listenLocal(local, port)
	if err != nil {
		return err
	}
	v := struct {
		Listen   string `json:"listen"`
		Instance string `json:"instance"`
		Port     int    `json:"port"`
	}{l.Addr().String(), i.ID, port}
	if err := a.p.Event(v, v.Listen); err != nil {
		return errors.Join(err, l.Close())
	}
	a.p.Note("forwarding to port %d of %s; press Ctrl-C to stop", port, h.Text)
	return a.serveForward(ctx, swarm, l, i.ID, h, port)
}

// maxForwardDials limits the connections that a forward opens at once; the others wait for their turn. Each
// asks a node, which answers 32 requests of one client at a time.
const maxForwardDials = 16

// forward leads local connections to a port of an instance.
type forward struct {
	a      *app
	id     string
	host   client.Ref
	port   int
	guests *guests.Watch
	dials  chan struct{} // has a value for each connection that is being opened
}

func (a *app) newForward(ctx context.Context, swarm client.Lender, id string, h client.Ref, port int) *forward {
	return &forward{a, id, h, port, guests.NewWatch(ctx, swarm, id, guestPollInterval), make(chan struct{}, maxForwardDials)}
}

// serveForward passes the connections of l to a port of an instance until ctx ends.
func (a *app) serveForward(ctx context.Context, swarm client.Lender, l net.Listener, id string, h client.Ref, port int) error {
	stop := context.AfterFunc(ctx, func() { l.Close() })
	defer stop()
	f := a.newForward(ctx, swarm, id, h, port)
	var open sync.WaitGroup
	defer open.Wait()
	for {
		conn, err := l.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return ignoreInterrupt(ctx, ctx.Err())
			}
			return fmt.Errorf("accept: %w", err)
		}
		open.Go(func() {
			defer conn.Close() // only after the warning: the user may stop form once it closes
			if err := swarm.Use(ctx, func(c *client.Client) error { return f.serve(ctx, c, conn) }); err != nil && ctx.Err() == nil {
				a.p.Warn("connection from %s: %v", conn.RemoteAddr(), err)
			}
		})
	}
}

// dial looks the instance up again, because the replicas may have moved.
func (f *forward) dial(ctx context.Context, c *client.Client) (*guests.Conn, error) {
	if !wakeup.Put(ctx, f.dials, struct{}{}) {
		return nil, ctx.Err()
	}
	defer func() { <-f.dials }()
	i, err := c.API().Instance(ctx, f.id)
	if api.ExitCode(err) == api.ExitNotFound {
		return nil, fmt.Errorf("%s was deleted; to reach a new instance of that name, start form forward again", f.host.Text)
	}
	if err != nil {
		return nil, err
	}
	return f.a.dialGuest(ctx, c, i, f.host, f.port)
}

// serve serves one connection, which the caller closes.
func (f *forward) serve(ctx context.Context, c *client.Client, local net.Conn) error {
	remote, err := f.dial(ctx, c)
	if err != nil {
		return err
	}
	ctx, done := f.guests.Track(ctx, remote)
	defer done()
	stop := context.AfterFunc(ctx, func() { meshagent.Abort(local) })
	defer stop()
	err = meshagent.Splice(local, remote)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if clientHungUp(local, err) {
		return nil
	}
	return err
}

// clientHungUp reports whether err means that the client broke the connection. That needs no
// warning.
func clientHungUp(client net.Conn, err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Addr != nil && op.Addr.String() == client.RemoteAddr().String()
}
