package gate

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/ownerstream"
	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// ServeOwner serves one of the owner's streams. Without its key, the guest cannot prove who it is.
func (g *gate) ServeOwner(ctx context.Context, stream net.Conn) {
	r := g.currentReplica()
	if r == nil {
		return
	}
	server := ownerstream.Server{
		Identity: r.Key.Identity(), Instance: r.Spec.ID, Slot: r.Launch.Slot, Locked: r.IsLocked(), View: g.custody.View, Open: g.openRequest,
	}
	if err := server.Serve(ctx, stream); err != nil {
		g.log.Debug("owner's stream", "err", err)
	}
}

// openRequest implements ownerstream.Server.Open. The client notices each error of a stream by its end.
func (g *gate) openRequest(ctx context.Context, r ownerstream.Request) (func(*tls.Conn), error) {
	kinds := 0
	for _, isSet := range []bool{r.Exec != nil, r.Port != 0, r.Logs != nil, r.Status} {
		if isSet {
			kinds++
		}
	}
	switch {
	case kinds != 1:
		return nil, codes.InvalidInput.Wrap(errors.New("the guest does not know this request; it may be older than form"))
	case r.Exec != nil:
		return g.openExec(ctx, *r.Exec)
	case r.Port != 0:
		return g.openPort(ctx, r.Port)
	case r.Logs != nil:
		return func(stream *tls.Conn) { g.sendLogs(ctx, stream, *r.Logs) }, nil
	}
	return func(stream *tls.Conn) { _ = json.NewEncoder(stream).Encode(g.statusForOwner()) }, nil
}

// agentStartTime is how long a command waits for an agent that is starting.
const agentStartTime = 30 * time.Second

func (g *gate) openExec(ctx context.Context, req guestwire.ExecRequest) (func(*tls.Conn), error) {
	waiting, cancel := context.WithTimeout(ctx, agentStartTime)
	defer cancel()
	if s := g.statusForOwner(); s.Why.Code == codes.OlderDisk || s.Why.Code == codes.AwaitsSecrets {
		return nil, s.Why.Code.Wrap(fmt.Errorf("the VM has not started: %s", s.Reason))
	}
	agent := g.awaitAgent(waiting)
	if agent == nil {
		return nil, codes.Starting.Wrap(errors.New("the VM's agent has not started yet; try again"))
	}
	inner, err := agent.Exec(req)
	if err != nil {
		return nil, err
	}
	return func(stream *tls.Conn) {
		defer inner.Close()
		go func() {
			defer inner.Close() // ends the command, as the client's end does
			_, _ = io.Copy(inner, stream)
		}()
		_, _ = io.Copy(stream, inner)
	}, nil
}

func (g *gate) openPort(ctx context.Context, port int) (func(*tls.Conn), error) {
	if port < 1 || port > 65535 {
		return nil, codes.InvalidInput.Wrap(fmt.Errorf("%d is not a port", port))
	}
	server, err := g.machine.dialPort(ctx, port)
	if err != nil {
		return nil, codes.PortClosed.Wrap(fmt.Errorf("nothing accepts connections on port %d of the guest", port))
	}
	return func(stream *tls.Conn) {
		defer server.Close()
		defer context.AfterFunc(ctx, func() { server.Close() })()
		sent := make(chan struct{})
		go func() {
			defer close(sent)
			if _, err := io.Copy(server, stream); err != nil || server.CloseWrite() != nil {
				server.Close()
			}
		}()
		if _, err := io.Copy(stream, server); err == nil && stream.CloseWrite() == nil {
			wakeup.Wait(ctx, sent)
		}
	}, nil
}

func (g *gate) sendLogs(ctx context.Context, stream *tls.Conn, o ownerstream.LogOptions) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		_, _ = io.Copy(io.Discard, stream) // the client sends nothing, so this waits for its end
	}()
	q := vmlog.Query{Since: o.Since, Tail: o.Tail, Pack: o.Pack, Files: func() ([]vmlog.File, error) { return vmlog.FilesAt(g.machine.logFile(), 0), nil }}
	if o.Follow {
		q.Follow = func() bool {
			g.mu.Lock()
			defer g.mu.Unlock()
			return !g.isFinal
		}
	}
	out := json.NewEncoder(stream)
	for line, err := range vmlog.Read(ctx, q) {
		if err != nil || out.Encode(ownerstream.LogLine{Time: line.Time, Text: []byte(line.Text)}) != nil {
			return
		}
	}
	if ctx.Err() == nil {
		_ = out.Encode(ownerstream.LogLine{End: true})
	}
}
