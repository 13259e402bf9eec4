package guestwire

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"
)

// echoGuest is a handler that records the messages that it receives.
type echoGuest struct {
	mu    sync.Mutex
	got   []Control
	told  chan struct{}
	heard int // statements
}

func (e *echoGuest) HandleControl(m Control) {
	e.mu.Lock()
	e.got = append(e.got, m)
	e.mu.Unlock()
	e.told <- struct{}{}
}

// ServeExec echoes stdin frames to stdout until their end, then exits with 3.
func (e *echoGuest) ServeExec(_ context.Context, req ExecRequest, stream net.Conn) {
	for {
		kind, payload, err := ReadFrame(stream)
		if err != nil {
			return
		}
		switch kind {
		case FrameStdin:
			err = errors.Join(WriteFrame(stream, FrameStdout, payload), WriteFrame(stream, FrameTaken, encodeTaken(StdinCost(len(payload)))))
		case FrameResize:
			err = WriteFrame(stream, FrameStderr, fmt.Appendf(nil, "%v", DecodeSize(payload)))
		case FrameEOF:
			_ = WriteFrame(stream, FrameExit, encodeExit(3))
			return
		}
		if err != nil {
			return
		}
	}
}

func (e *echoGuest) ServeLogs(_ context.Context, w io.Writer) { _, _ = io.WriteString(w, "log line\n") }

func (e *echoGuest) ServeMesh(_ context.Context, stream net.Conn) {
	for {
		n, err := ReadNews(stream)
		if err != nil {
			return
		}
		e.heard += len(n.Statements)
		if n.End {
			if WriteMeshReport(stream, MeshReport{Held: e.heard}) != nil {
				return
			}
		}
	}
}

func TestChannel(t *testing.T) {
	hostEnd, guestEnd := net.Pipe()
	ctx, cancel := context.WithCancel(t.Context())
	g := &echoGuest{told: make(chan struct{}, 10)}
	statuses := make(chan Status, 1)
	served := make(chan error, 1)
	go func() { served <- ServeHost(ctx, guestEnd, Info{Version: Version, CPUs: 2}, statuses, g) }()
	c, err := Connect(ctx, hostEnd)
	check(t, err)
	if c.Info().CPUs != 2 {
		t.Errorf("info %+v", c.Info())
	}
	heard := make(chan Status, 1)
	ran := make(chan error, 1)
	go func() { ran <- c.Run(ctx, func(s Status, _ error) { heard <- s }) }()

	statuses <- Status{Phase: PhaseReady, Reason: strings.Repeat("x", 3*MaxReason)}
	if s := <-heard; s.Phase != PhaseReady || len(s.Reason) > MaxReason {
		t.Errorf("the host received phase %s with a reason of %d bytes, want ready and a clipped reason", s.Phase, len(s.Reason))
	}
	check(t, errors.Join(c.Configure(Config{Hostname: "h"}), c.Authorize([]string{"k"}), c.SetSecrets([]Secret{{Name: "S", Value: []byte{0, 255}}}), c.SetSecrets(nil), c.SetTime(time.Unix(5, 0)), c.Power(Power{Reboot: true})))
	for range 6 {
		<-g.told
	}
	if g.got[0].Config.Hostname != "h" || (*g.got[1].Authorize)[0] != "k" || !EqualSecrets(*g.got[2].Secrets, []Secret{{Name: "S", Value: []byte{0, 255}}}) || g.got[3].Secrets == nil || len(*g.got[3].Secrets) != 0 ||
		g.got[4].Time != 5e9 || !g.got[5].Power.Reboot {
		t.Errorf("guest heard %+v", g.got)
	}

	logs, err := c.Logs()
	check(t, err)
	if data, err := io.ReadAll(logs); err != nil || string(data) != "log line\n" {
		t.Errorf("logs %q, %v", data, err)
	}

	stream, err := c.Exec(ExecRequest{Argv: []string{"cat"}})
	check(t, err)
	input := bytes.Repeat([]byte("0123456789"), 20000)
	var out, stderr bytes.Buffer
	sizes := make(chan WindowSize, 1)
	sizes <- WindowSize{Rows: 2, Cols: 3}
	r, w := io.Pipe()
	go func() {
		for len(sizes) > 0 { // the size first: the end of stdin ends the command
			time.Sleep(time.Millisecond)
		}
		_, _ = w.Write(input)
		w.Close()
	}()
	code, err := RunExec(ctx, stream, ExecIO{Stdin: r, Stdout: &out, Stderr: &stderr, Resize: sizes})
	if err != nil || code != 3 || !bytes.Equal(out.Bytes(), input) {
		t.Errorf("exec: code %d, %v, %d bytes", code, err, out.Len())
	}
	if _, err := c.Exec(ExecRequest{}); err == nil {
		t.Error("an empty command is accepted")
	}
	cancel()
	if err := <-ran; err != nil {
		t.Errorf("Run: %v", err)
	}
	if err := <-served; err != nil {
		t.Errorf("serve: %v", err)
	}
}

func TestConnectRefuses(t *testing.T) {
	for name, says := range map[string]string{
		"another version": "formation-guest\x07", "noise": "login: login: login: ", "nothing": "",
	} {
		host, guest := net.Pipe()
		go func() {
			_, _ = io.WriteString(guest, says)
			guest.Close()
		}()
		if _, err := Connect(t.Context(), host); err == nil {
			t.Errorf("%s: connected", name)
		}
	}
}

func TestConnectEndsWithItsContext(t *testing.T) {
	host, guest := net.Pipe()
	defer guest.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Connect(ctx, host); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
