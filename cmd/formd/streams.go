package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p/panics"
)

// guestVMs is the part of *fogvm.Manager that reaches guests.
type guestVMs interface {
	Dial(ctx context.Context, id string, port int) (net.Conn, error)
	Exec(ctx context.Context, id string, req guestwire.ExecRequest, conn net.Conn) error
	SendCheckpoint(ctx context.Context, id, name string, w io.Writer, size func(int64) error) error
	ReceiveCheckpoint(ctx context.Context, id, name, why string, r io.Reader) error
	ReceiveRestore(ctx context.Context, id, restore string, r io.Reader) error
	SendCheckpointWithDisk(ctx context.Context, id, name string, w io.Writer, sizes func(disk, volumes int64) error) error
	ReceiveRestoreWithDisk(ctx context.Context, id, restore string, to fogvm.DiskTarget, withVolumes bool, r io.Reader) error
	List() []fogvm.Status
}

// guestStreams serves proxy, exec and volumes streams.
type guestStreams struct {
	vms       guestVMs
	openOwner func(ctx context.Context, id string) (net.Conn, error) // see fogvm.Manager.OpenOwner
	state     api.State
	caller    func(peer.ID) api.Caller
	record    func(api.Use)
	// refused is called for each refused stream.
	refused func(from peer.ID, reason string, err error)
	log     *slog.Logger
}

// headerTimeout limits how long a stream may take to send its request.
const headerTimeout = 10 * time.Second

// acceptStream reads a stream's header, calls prepare, and replies with the result. It reports
// whether the stream continues.
func (g *guestStreams) acceptStream(from peer.ID, c net.Conn, header any, prepare func() error) bool {
	deadline := func(t time.Time) bool { return c.SetDeadline(t) == nil }
	if !deadline(time.Now().Add(headerTimeout)) {
		return false
	}
	err := api.ReadHeader(c, header)
	if err == nil {
		err = prepare()
	}
	if err != nil {
		g.log.Debug("guest stream refused", "peer", from, "err", err)
		if reason := refusalReason(err); reason != "" {
			g.refused(from, reason, err)
		}
	}
	// prepare may have been slow, so the reply gets a new deadline.
	if !deadline(time.Now().Add(headerTimeout)) || api.WriteHeader(c, api.ReplyOf(err)) != nil {
		return false
	}
	return err == nil && deadline(time.Time{})
}

// handleProxy serves api.ProtoProxy.
func (g *guestStreams) handleProxy(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	var req api.ProxyRequest
	var inner net.Conn
	var caller api.Caller
	ok := g.acceptStream(from, c, &req, func() error {
		if req.Port < 1 || req.Port > 65535 {
			return api.Problemf(api.ExitUsage, "%d is not a TCP port", req.Port)
		}
		caller = g.caller(from)
		use := api.Use{Caller: caller, Slot: req.Slot, Kind: api.UsePort, Action: fmt.Sprintf("connect to port %d of", req.Port)}
		if guestwire.IsSSHPort(req.Port) {
			use.Kind, use.Action = api.UseTerminal, "connect to the SSH server of"
		}
		id, err := g.authoriseVM(api.ProtoProxy, req.Instance, use)
		if err != nil {
			return err
		}
		dial, cancel := context.WithTimeout(ctx, headerTimeout)
		defer cancel()
		if inner, err = g.vms.Dial(dial, id, req.Port); err != nil {
			return g.dialProblem(req, id, err)
		}
		return nil
	})
	if inner != nil {
		defer inner.Close()
	}
	if ok {
		ctx, cancel := api.WhileAllowed(ctx, api.ProtoProxy, caller, g.state, req.Instance)
		defer cancel()
		spliceConns(ctx, c, inner)
	}
}

// dialProblem explains why a guest's port is unreachable, and what to do.
func (g *guestStreams) dialProblem(req api.ProxyRequest, vm string, err error) error {
	name := req.Instance
	if spec, ok := g.state.View().Instance(req.Instance); ok {
		name = spec.Name
	}
	port := fmt.Sprintf("port %d of %s/%d", req.Port, name, req.Slot)
	starting := slices.ContainsFunc(g.vms.List(), func(s fogvm.Status) bool { return s.ID == vm && s.Phase == fogvm.Launching })
	closed := errors.Is(err, fogvm.ErrPortClosed)
	switch {
	case starting && (closed || errors.Is(err, fogvm.ErrNotRunning) || errors.Is(err, context.DeadlineExceeded)):
		return api.Problemf(api.ExitUnreachable, "%s is not open yet: the guest is starting; try again when \"form status %s\" prints SUCCESS", port, name)
	case closed:
		return api.Problemf(api.ExitUnreachable, "%s refused the connection: no program in the guest listens on 0.0.0.0:%d; start one that does, or choose another port", port, req.Port).WithCode(codes.PortClosed)
	}
	return api.Problemf(api.ExitUnreachable, "%s: %v", port, err)
}

// handleExec serves api.ProtoExec.
func (g *guestStreams) handleExec(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	var req api.ExecRequest
	var cmd guestwire.ExecRequest
	var id string
	ok := g.acceptStream(from, c, &req, func() (err error) {
		if err := json.Unmarshal(req.Exec, &cmd); err != nil {
			return api.Problemf(api.ExitUsage, "exec: %v", err)
		}
		if len(cmd.Argv) == 0 {
			return api.Problemf(api.ExitUsage, "exec: no command")
		}
		use := api.Use{Caller: g.caller(from), Slot: req.Slot, Kind: api.UseExec, Action: "run " + programName(cmd.Argv[0]) + " in"}
		if cmd.TTY {
			use.Kind, use.Action = api.UseTerminal, "open a terminal with "+programName(cmd.Argv[0])+" in"
		}
		id, err = g.authoriseVM(api.ProtoExec, req.Instance, use)
		return err
	})
	if !ok {
		return
	}
	ctx, cancel := api.WhileAllowed(ctx, api.ProtoExec, g.caller(from), g.state, req.Instance)
	defer cancel()
	if err := g.vms.Exec(ctx, id, cmd, c); err != nil && ctx.Err() == nil {
		text := err.Error()
		// The write fails if the client is gone.
		_ = guestwire.WriteFrame(c, guestwire.FrameError, []byte(text[:min(len(text), 4<<10)]))
	}
}

// resetDelay lets the last data of a stream arrive, because a reset would overtake it.
const resetDelay = time.Second

// abortConn resets a stream, so that the other side does not mistake partial data for complete.
func abortConn(ctx context.Context, c net.Conn) error {
	stream, ok := c.(interface{ Reset() error })
	if !ok {
		return c.Close()
	}
	wakeup.Sleep(ctx, resetDelay)
	return stream.Reset()
}

// spliceConns copies both ways until both directions or ctx end. It passes the end of one direction
// on as a half-close. If b breaks, it aborts a.
func spliceConns(ctx context.Context, a, b net.Conn) {
	stop := context.AfterFunc(ctx, func() {
		_ = a.Close()
		_ = b.Close()
	})
	defer stop()
	var g errgroup.Group
	pipe := func(dst, src net.Conn) (err error) {
		defer panics.Contain(panics.Stream, func(e error) {
			err = e
			defer b.Close()
			a.Close()
		})
		_, err = io.Copy(dst, src)
		if w, ok := dst.(interface{ CloseWrite() error }); ok && err == nil {
			return w.CloseWrite()
		}
		// Without half-close, or after an error, the other direction ends too.
		if err != nil {
			return errors.Join(err, b.Close(), abortConn(ctx, a))
		}
		return errors.Join(a.Close(), b.Close())
	}
	g.Go(func() error { return pipe(a, b) })
	g.Go(func() error { return pipe(b, a) })
	// Either side may break a connection at any time, so the error is not reported.
	_ = g.Wait()
}
