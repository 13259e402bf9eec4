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
	"os/signal"
	"syscall"
	"testing"
	"time"

	"pgregory.net/rapid"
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
	return execRequestOn(t, ExecRequest{Argv: argv, Workdir: "/"})
}

func execRequestOn(t *testing.T, req ExecRequest) (client net.Conn, ended <-chan struct{}) {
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
		a.serveExec(ctx, req, stream)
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
	code, err := RunExec(t.Context(), client, ExecIO{Stdin: bytes.NewReader(input), Stdout: &out, Stderr: io.Discard})
	want := sha256.Sum256(input)
	if err != nil || code != 0 || !bytes.HasPrefix(out.Bytes(), []byte(hex.EncodeToString(want[:]))) {
		t.Errorf("code %d, %v, %q", code, err, out.String())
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
		code, err := RunExec(t.Context(), client, ExecIO{Stdin: input, Stdout: io.Discard, Stderr: io.Discard, Signals: signals})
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
		if _, err := RunExec(ctx, client, ExecIO{Stdin: input, Stdout: io.Discard, Stderr: io.Discard}); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v", err)
		}
		awaitClosed(t, "the command exits", ended)
	})
	t.Run("the client ignores the flow-control window", func(t *testing.T) {
		client, ended := execOn(t, "sleep", "9999")
		go func() { _, _ = io.Copy(io.Discard, client) }()
		sent := 0
		for WriteFrame(client, FrameStdin, make([]byte, MaxFrame)) == nil {
			if sent += MaxFrame; sent > 4*stdinWindow {
				t.Fatal("the guest accepted more than four windows of unread input")
			}
		}
		awaitClosed(t, "the command exits", ended)
	})
}

// Input of any chunk size arrives in order, and the data in flight never exceeds the window.
func TestStdinWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		window, box, done := newStdinCredit(), newStdinQueue(), make(chan struct{})
		pieces := rapid.SliceOfN(rapid.IntRange(1, MaxFrame), 1, 40).Draw(t, "pieces")
		var sent, got []byte
		copied := make(chan struct{})
		go func() {
			defer close(copied)
			box.copyTo(writeTo(func(p []byte) { got = append(got, p...) }), func(cost int) error {
				window.addCredit(uint32(cost))
				return nil
			})
		}()
		for i, want := range pieces {
			size := window.reserveFrame(done)
			n := min(size, want)
			window.addCredit(uint32(size - n))
			chunk := bytes.Repeat([]byte{byte(i)}, n)
			sent = append(sent, chunk...)
			if !box.enqueue(chunk) {
				t.Fatal("a chunk within the window was refused")
			}
		}
		box.endInput()
		<-copied
		if !bytes.Equal(got, sent) {
			t.Fatalf("%d bytes of %d", len(got), len(sent))
		}
		if window.left != stdinWindow {
			t.Fatalf("the window has %d bytes of credit at the end, want the full window", window.left)
		}
	})
}

type writeTo func([]byte)

func (f writeTo) Write(p []byte) (int, error) {
	f(p)
	return len(p), nil
}

// Frames grow again after a phase of small reads, such as an archive of many small files.
func TestFramesOfInputGrowAgain(t *testing.T) {
	window, done := newStdinCredit(), make(chan struct{})
	var sent []int // not read by the command yet
	for i := range 2000 {
		for {
			window.mu.Lock()
			left := window.left
			window.mu.Unlock()
			if left >= stdinCost(MaxFrame) {
				break
			}
			if len(sent) == 0 {
				t.Fatal("the window lacks credit for a full frame although no data is in flight")
			}
			window.addCredit(uint32(stdinCost(sent[0])))
			sent = sent[1:]
		}
		size := window.reserveFrame(done)
		if size != MaxFrame {
			t.Fatalf("frame %d is limited to %d bytes, want MaxFrame", i, size)
		}
		n := size
		if i < 1000 {
			n = 512
		}
		window.addCredit(uint32(size - n))
		sent = append(sent, n)
	}
}

// The agent syncs the volumes itself, so checkpoints are fast and work without /bin/sync.
func TestSyncVolumesStartsNoProgram(t *testing.T) {
	for home, want := range map[string]int{"/no-volumes": 0, "/dev/null/unreadable": 1} {
		a := newAgent(slog.New(slog.DiscardHandler), nil)
		a.volumes.home, a.procs = home, nil
		client, stream := net.Pipe()
		go func() {
			defer stream.Close()
			a.serveExec(t.Context(), ExecRequest{Argv: SyncVolumesCommand()}, stream)
		}()
		if code, err := RunExec(t.Context(), client, ExecIO{Stdout: io.Discard, Stderr: io.Discard}); err != nil || code != want {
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
