package guest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// endless is infinite input. It signals once more was read than a pipe and the relays can buffer.
type endless struct {
	read int
	much chan struct{}
}

func newEndless() *endless { return &endless{much: make(chan struct{})} }

func (e *endless) Read(p []byte) (int, error) {
	const enough = 128 << 10
	if e.read <= enough && e.read+len(p) > enough {
		close(e.much)
	}
	e.read += len(p)
	return len(p), nil
}

// execOn runs a command as the agent does. ended closes when the command is completely gone.
func execOn(t *testing.T, argv ...string) (client net.Conn, ended <-chan struct{}) {
	t.Helper()
	return execRequestOn(t, guestwire.ExecRequest{Argv: argv, Workdir: "/"})
}

func execRequestOn(t *testing.T, req guestwire.ExecRequest) (client net.Conn, ended <-chan struct{}) {
	t.Helper()
	skipUnlessRoot(t)
	a := newAgent(slog.New(slog.DiscardHandler), nil)
	a.procs = startReaper(t)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	client, stream := net.Pipe()
	go func() {
		defer close(done)
		defer stream.Close()
		a.ServeExec(ctx, req, stream)
	}()
	t.Cleanup(func() {
		client.Close()
		<-done
		cancel()
	})
	return client, done
}

func awaitClosed(t *testing.T, what string, c <-chan struct{}) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(10 * time.Second):
		t.Fatalf("not within 10 s: %s", what)
	}
}

func TestExecPassesInput(t *testing.T) {
	client, _ := execOn(t, "sha256sum")
	input := bytes.Repeat([]byte("0123456789abcdef"), 1<<16) // 1 MiB, many windows
	var out bytes.Buffer
	code, err := guestwire.RunExec(t.Context(), client, guestwire.ExecIO{Stdin: bytes.NewReader(input), Stdout: &out, Stderr: io.Discard})
	want := sha256.Sum256(input)
	if err != nil || code != 0 || !bytes.HasPrefix(out.Bytes(), []byte(hex.EncodeToString(want[:]))) {
		t.Errorf("code %d, %v, %q", code, err, out.String())
	}
}

func TestExecEndsAlthoughAChildKeepsItsOutputOpen(t *testing.T) {
	for name, tty := range map[string]bool{"pipes": false, "terminal": true} {
		t.Run(name, func(t *testing.T) {
			// The child reads until the session closes its input.
			argv := []string{"sh", "-c", `trap "" HUP; exec 3<&0; cat <&3 & head -c 300000 /dev/zero`}
			client, _ := execRequestOn(t, guestwire.ExecRequest{Argv: argv, Workdir: "/", TTY: tty})
			silent, input := io.Pipe()
			defer input.Close()
			var out bytes.Buffer
			code, err := guestwire.RunExec(t.Context(), client, guestwire.ExecIO{Stdin: silent, Stdout: &out, Stderr: io.Discard})
			if err != nil || code != 0 || out.Len() != 300000 {
				t.Errorf("code %d, %v, %d bytes of 300000", code, err, out.Len())
			}
		})
	}
}

// A busy host can keep one of the guest's processors from running for longer than any deadline.
func TestOutputIsSentHoweverLateItsCopyRuns(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	_, err = w.WriteString("last words")
	if err = errors.Join(err, r.SetReadDeadline(time.Unix(1, 0))); err != nil {
		t.Fatal(err)
	}
	var sent bytes.Buffer
	copyFrames(guestwire.NewFrameWriter(&sent), guestwire.FrameStdout, r)
	if _, payload, err := guestwire.ReadFrame(&sent); err != nil || string(payload) != "last words" {
		t.Errorf("sent %q, %v", payload, err)
	}
}

// A command that does not read its input still gets signals, and ends with its client.
func TestExecThatDoesNotRead(t *testing.T) {
	t.Run("a signal", func(t *testing.T) {
		handleInterrupts(t)
		client, ended := execOn(t, "sleep", "9999")
		input, signals := newEndless(), make(chan byte)
		go func() {
			<-input.much
			signals <- byte(syscall.SIGINT)
		}()
		code, err := guestwire.RunExec(t.Context(), client, guestwire.ExecIO{Stdin: input, Stdout: io.Discard, Stderr: io.Discard, Signals: signals})
		if err != nil || code != 128+int(syscall.SIGINT) {
			t.Errorf("code %d, %v", code, err)
		}
		awaitClosed(t, "the end", ended)
	})
	t.Run("the client disconnects", func(t *testing.T) {
		client, ended := execOn(t, "sleep", "9999")
		input := newEndless()
		ctx, leave := context.WithCancel(t.Context())
		go func() {
			<-input.much
			leave()
		}()
		if _, err := guestwire.RunExec(ctx, client, guestwire.ExecIO{Stdin: input, Stdout: io.Discard, Stderr: io.Discard}); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
		awaitClosed(t, "the command exits", ended)
	})
	t.Run("the client ignores the flow-control window", func(t *testing.T) {
		client, ended := execOn(t, "sleep", "9999")
		go func() { _, _ = io.Copy(io.Discard, client) }()
		sent := 0
		for guestwire.WriteFrame(client, guestwire.FrameStdin, make([]byte, guestwire.MaxFrame)) == nil {
			if sent += guestwire.MaxFrame; sent > 4*guestwire.StdinWindow {
				t.Fatal("the guest accepted more than four windows of unread input")
			}
		}
		awaitClosed(t, "the command exits", ended)
	})
}

// The agent syncs the volumes itself, so checkpoints are fast and work without /bin/sync.
func TestSyncVolumesStartsNoProgram(t *testing.T) {
	for home, want := range map[string]int{"/no-volumes": 0, "/dev/null/unreadable": 1} {
		a := newAgent(slog.New(slog.DiscardHandler), nil)
		a.volumes.home, a.procs = home, nil
		client, stream := net.Pipe()
		go func() {
			defer stream.Close()
			a.ServeExec(t.Context(), guestwire.ExecRequest{Argv: guestwire.SyncVolumesCommand()}, stream)
		}()
		if code, err := guestwire.RunExec(t.Context(), client, guestwire.ExecIO{Stdout: io.Discard, Stderr: io.Discard}); err != nil || code != want {
			t.Errorf("%s: code %d, %v, want %d", home, code, err, want)
		}
	}
}

// handleInterrupts lets the test's children receive SIGINT. A shell's background job ignores that
// signal, and its children would too.
func handleInterrupts(t *testing.T) {
	_, stop := signal.NotifyContext(t.Context(), syscall.SIGINT)
	t.Cleanup(stop)
}
