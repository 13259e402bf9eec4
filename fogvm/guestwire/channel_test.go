package guestwire

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"testing/iotest"
	"time"
)

var testMark = []byte("0123456789abcdef0123456789ABCDEF")

func FuzzMarkIsFoundInPiecesOfAnySize(f *testing.F) {
	for size := range 40 {
		f.Add([]byte("half a frame, 0123456789abcdef"), uint8(size))
	}
	f.Fuzz(func(t *testing.T, junk []byte, size uint8) {
		stream := slices.Concat(junk, testMark)
		end, read := bytes.Index(stream, testMark)+markSize, 0
		finder := markFinder{mark: testMark}
		for piece := range slices.Chunk(stream[:end], int(size)+1) {
			read += len(piece)
			if _, found := finder.findMark(piece); found != (read == end) {
				t.Fatalf("after %d of %d bytes, findMark reported found: %v", read, end, found)
			}
		}
	})
}

func TestSuccessorDropsWhatWasSentToTheDeadAgent(t *testing.T) {
	var sent bytes.Buffer
	in := bytes.NewReader(slices.Concat([]byte("for the dead agent"), testMark))
	err := ExchangeMarks(struct {
		io.Reader
		io.Writer
	}{iotest.OneByteReader(in), &sent}, testMark)
	if err != nil || in.Len() != 0 || !bytes.Equal(sent.Bytes(), testMark) {
		t.Errorf("exchangeMarks: %v; %d bytes unread, sent %q; want all input read and the mark sent", err, in.Len(), &sent)
	}
}

// connectAgent runs an agent on port. kill ends the agent and leaves the port open.
func connectAgent(t *testing.T, host *Channel, port net.Conn, info Info) (c *Conn, kill func()) {
	t.Helper()
	end := &session{Channel: NewChannel(port)}
	served := make(chan error, 1)
	go func() { served <- ServeHost(context.Background(), end, info, nil, &echoGuest{}) }()
	c, err := host.Connect(t.Context())
	check(t, err)
	return c, func() {
		err := end.Close()
		<-served
		check(t, errors.Join(err, port.SetDeadline(time.Time{})))
	}
}

func TestChannelOutlivesItsAgents(t *testing.T) {
	hostEnd, port := net.Pipe()
	defer hostEnd.Close()
	host := NewChannel(hostEnd)
	c, kill := connectAgent(t, host, port, Info{Mark: hex.EncodeToString(testMark)})
	for _, remains := range []string{"", "\x00\x00\x00", "no frame at all, and longer than a header"} {
		kill()
		rejoined := make(chan error, 1)
		go func() {
			_, err := io.WriteString(port, remains)
			rejoined <- errors.Join(err, ExchangeMarks(port, testMark))
		}()
		if err := c.Run(t.Context(), func(Status, error) {}); err == nil {
			t.Fatalf("the agent died after sending %q, but its session ended without an error", remains)
		}
		if err := errors.Join(host.AwaitAgent(time.Minute), <-rejoined); err != nil {
			t.Fatalf("after %q: %v", remains, err)
		}
		c, kill = connectAgent(t, host, port, Info{})
		logs, err := c.Logs()
		check(t, err)
		if got, err := io.ReadAll(logs); err != nil || string(got) != "log line\n" {
			t.Fatalf("the agent died after sending %q, and the new agent's log is %q, %v", remains, got, err)
		}
	}
	kill()
	if err := host.AwaitAgent(time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("without a successor: %v", err)
	}
}

func TestAgentWithoutAMarkHasNoSuccessor(t *testing.T) {
	hostEnd, port := net.Pipe()
	defer hostEnd.Close()
	host := NewChannel(hostEnd)
	_, kill := connectAgent(t, host, port, Info{Mark: "too short"})
	kill()
	if err := host.AwaitAgent(time.Minute); !errors.Is(err, ErrAgentNotRestarted) {
		t.Errorf("got %v", err)
	}
}
