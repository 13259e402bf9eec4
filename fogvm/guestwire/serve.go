package guestwire

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/hashicorp/yamux"

	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// Handler is the agent, as its end of the channel calls it. Its methods are called concurrently.
type Handler interface {
	// HandleControl handles one message; it must not block.
	HandleControl(Control)
	// ServeExec runs a command over its stream and closes the stream.
	ServeExec(ctx context.Context, req ExecRequest, stream net.Conn)
	// ServeLogs sends the entrypoint's output to w until ctx ends or w fails.
	ServeLogs(ctx context.Context, w io.Writer)
	// ServeMesh serves a mesh stream until ctx or the stream ends.
	ServeMesh(ctx context.Context, stream net.Conn)
}

// ServeHost is the guest's half of the channel. It performs the handshake, sends info and each
// status, and passes requests to h. It returns when rw ends, or with nil when parent is done.
func ServeHost(parent context.Context, rw io.ReadWriteCloser, info Info, statuses <-chan Status, h Handler) error {
	var streams sync.WaitGroup
	defer streams.Wait()
	return ServeSession(parent, rw, info, statuses, h, &streams)
}

// ServeSession is ServeHost, but does not wait for the handlers of its streams. It tells them to end.
func ServeSession(parent context.Context, rw io.ReadWriteCloser, info Info, statuses <-chan Status, h Handler, streams *sync.WaitGroup) error {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { rw.Close() })
	defer stop()
	if _, err := rw.Write(preambleBytes()); err != nil {
		return fmt.Errorf("write preamble: %w", err)
	}
	if err := readPreamble(rw); err != nil {
		return err
	}
	session, err := yamux.Server(rw, MuxConfig())
	if err != nil {
		return err
	}
	defer session.Close()
	defer cancel()
	for {
		stream, err := session.AcceptStream()
		if err != nil {
			// Check parent, not ctx: the host may react to parent's end before ctx is done.
			if parent.Err() != nil {
				return nil
			}
			return fmt.Errorf("control channel: %w", err)
		}
		streams.Go(func() { serveStream(ctx, stream, info, statuses, h) })
	}
}

func serveStream(ctx context.Context, stream net.Conn, info Info, statuses <-chan Status, h Handler) {
	defer panics.Contain(panics.Guest, nil)
	defer stream.Close()
	stop := context.AfterFunc(ctx, func() { stream.Close() })
	defer stop()
	var first openStream
	if err := ReadJSON(stream, &first); err != nil {
		return
	}
	switch first.Kind {
	case streamControl:
		serveControl(ctx, stream, info, statuses, h)
	case streamExec:
		if first.Exec != nil && first.Exec.Validate() == nil {
			h.ServeExec(ctx, *first.Exec, stream)
		}
	case streamLogs:
		if moving, ok := h.(MovingHandler); ok {
			moving.SkipStoredOutput(first.Stored)
		}
		h.ServeLogs(ctx, stream)
	case streamMesh:
		h.ServeMesh(ctx, stream)
	case streamCustody:
		if gate, ok := h.(gateFront); ok {
			gate.ServeCustody(ctx, stream)
		}
	case streamOwner:
		if gate, ok := h.(gateFront); ok {
			gate.ServeOwner(ctx, stream)
		}
	}
}

func serveControl(ctx context.Context, stream net.Conn, info Info, statuses <-chan Status, h Handler) {
	if err := WriteJSON(stream, toHost{Hello: &info}); err != nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	var writer sync.WaitGroup
	defer writer.Wait()
	defer cancel()
	writer.Go(func() {
		for s := range wakeup.Values(ctx, statuses) {
			if err := WriteJSON(stream, toHost{Status: &s}); err != nil {
				return
			}
		}
	})
	for {
		var m Control
		if err := ReadJSON(stream, &m); err != nil {
			return
		}
		handleContained(h, m)
	}
}

// handleContained contains a panic of h, so that later messages are still handled.
func handleContained(h Handler, m Control) {
	defer panics.Contain(panics.Guest, nil)
	h.HandleControl(m)
}
