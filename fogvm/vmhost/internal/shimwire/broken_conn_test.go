package shimwire

import (
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/filecall"
	"github.com/formthefog/formation/internal/wakeup"
)

// A client reads all of the guest's data, and then sees either EOF or a reset. A client that has not
// asked for the mark sees EOF, without an extra byte.
func TestBrokenConnectionDiffersFromEOF(t *testing.T) {
	const said = "half an answer"
	for _, c := range []struct {
		name             string
		broken, unmarked bool
		want             error
	}{
		{"the guest hangs up", false, false, nil},
		{"the connection breaks", true, false, syscall.ECONNRESET},
		{"the connection breaks without the mark", true, true, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			go func() {
				guest, err := l.Accept()
				if err != nil {
					t.Error(err)
					return
				}
				_, err = io.WriteString(guest, said)
				var one [1]byte
				_, read := guest.Read(one[:]) // the client has the answer
				if c.broken {
					err = errors.Join(err, guest.(*net.TCPConn).SetLinger(0))
				}
				if err := errors.Join(err, read, guest.Close()); err != nil {
					t.Error(err)
				}
			}()
			guest, err := net.Dial("tcp", l.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			var ends [2]*net.UnixConn
			mine, theirs, err := filecall.SocketPair()
			if err != nil {
				t.Fatal(err)
			}
			for i, f := range []*os.File{mine, theirs} {
				conn, err := net.FileConn(f)
				must(t, errors.Join(err, f.Close()))
				ends[i] = conn.(*net.UnixConn)
			}
			shim := NewConn(ends[0])
			shim.Marks.Store(!c.unmarked)
			var relay sync.WaitGroup
			relay.Go(func() { Relay(shim, guest) })
			defer relay.Wait() // it reads AnyFile, which another test replaces
			client := NewConn(ends[1])
			if !c.unmarked {
				client = NewConn(&markedConn{UnixConn: ends[1]})
			}
			defer client.Close()
			got := make([]byte, len(said))
			if _, err := io.ReadFull(client, got); err != nil || string(got) != said {
				t.Fatalf("the client read %q, %v", got, err)
			}
			if _, err := client.Write([]byte{1}); err != nil {
				t.Fatal(err)
			}
			if rest, err := io.ReadAll(client); !errors.Is(err, c.want) || len(rest) > 0 {
				t.Errorf("the client's final read returned %q, %v", rest, err)
			}
		})
	}
}

// bufio panics at a negative count.
func TestInterruptedReadCountsNoBytes(t *testing.T) {
	ours, theirs, err := filecall.SocketPair()
	if err != nil {
		t.Fatal(err)
	}
	defer ours.Close()
	defer theirs.Close()
	c, err := net.FileConn(ours)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.SetReadDeadline(time.Now().Add(50 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	if n, err := (&markedConn{UnixConn: c.(*net.UnixConn)}).Read(make([]byte, 8)); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("%d bytes, %v", n, err)
	}
}

// must ends the test if a step of its set-up has failed.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// When a VM dies, its relay and the end of its shim abort a connection at the same moment.
func TestTwoAbortsAtOnceStillMarkTheConnection(t *testing.T) {
	dir := t.TempDir()
	l, err := ListenIn(dir, Socket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := dialIn(t.Context(), dir, Socket)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	shim, open, closed := NewConn(accepted), AnyFile, make(chan struct{})
	defer func() { AnyFile = open }()
	AnyFile = func() (*os.File, error) { // the first abort is about to send the mark
		go func() { AbortConn(shim); close(closed) }()
		wakeup.WaitAtMost(100*time.Millisecond, closed)
		return open()
	}
	shim.Marks.Store(true)
	AbortConn(shim)
	if _, err := io.ReadAll(&markedConn{UnixConn: client.(*net.UnixConn)}); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("the client read %v; want a connection reset", err)
	}
}
