package serving

import (
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
)

// fakeStream records how it ended.
type fakeStream struct {
	net.Conn
	mu   sync.Mutex
	ends []string
}

func (s *fakeStream) note(how string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.ends, how) {
		s.ends = append(s.ends, how)
	}
}

func (s *fakeStream) CloseWrite() error { s.note("end"); return s.Close() }
func (s *fakeStream) Reset() error      { s.note("reset"); return s.Close() }

// endingConn is a guest's connection that sends one word and then fails.
type endingConn struct {
	net.Conn
	word string
	err  error
}

func (c *endingConn) Read(p []byte) (int, error) {
	n := copy(p, c.word)
	c.word = c.word[n:]
	if n > 0 {
		return n, nil
	}
	return 0, c.err
}

// A stream ends as the guest's connection did: cleanly, or with a reset after the last data.
func TestStreamsBreakWithTheGuest(t *testing.T) {
	for want, err := range map[string]error{"end": io.EOF, "reset": errors.New("the machine died")} {
		near, client := net.Pipe()
		inner, guest := net.Pipe()
		stream := &fakeStream{Conn: near}
		go func() {
			defer guest.Close()
			_, _ = io.Copy(io.Discard, guest)
		}()
		done := make(chan struct{})
		go func() {
			defer close(done)
			Splice(t.Context(), stream, &endingConn{Conn: inner, word: "last word", err: err})
		}()
		if got, err := io.ReadAll(client); err != nil || string(got) != "last word" {
			t.Errorf("%s: the client read %q, %v; want the guest's last data", want, got, err)
		}
		client.Close()
		<-done
		if !slices.Equal(stream.ends[:1], []string{want}) {
			t.Errorf("the stream was ended by %q, want %s", stream.ends, want)
		}
	}
}
