package serving

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// refusedList records the peers that a listener refuses, and why.
type refusedList struct {
	*RefusalLog
	log *bytes.Buffer
}

func newRefusedList() *refusedList {
	var b bytes.Buffer
	return &refusedList{NewRefusalLog(slog.New(slog.NewTextHandler(&b, nil)), time.Now), &b}
}

// serveStreams runs an API server until the test ends. Call it in a synctest bubble.
func serveStreams(t *testing.T, refused *refusedList) (open func(from peer.ID) net.Conn) {
	t.Helper()
	l := NewPeerListener(refused.Record)
	h := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		b, err := io.ReadAll(r.Body)
		if err != nil {
			api.WriteProblem(w, err)
			return
		}
		if r.URL.Path == "/endless" {
			for {
				if _, err := w.Write(make([]byte, 64<<10)); err != nil {
					return
				}
			}
		}
		if r.URL.Path == "/slow" {
			select {
			case <-time.After(5 * time.Minute):
			case <-r.Context().Done():
				return
			}
		}
		fmt.Fprintf(w, "%d bytes of %s", len(b), string(CallingPeer(r.Context())))
	})
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		ended <- Serve(ctx, NewServer(h, func(context.Context) api.Caller { return api.Caller{} }, slog.New(slog.DiscardHandler)), l)
	}()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	return func(from peer.ID) net.Conn {
		ours, theirs := net.Pipe()
		t.Cleanup(func() { ours.Close() })
		go l.HandleStream(ctx, from, theirs)
		return ours
	}
}

// readUntilClosed returns what the server sent, and when it closed the stream.
func readUntilClosed(t *testing.T, c net.Conn) (text string, after time.Duration) {
	t.Helper()
	began := time.Now()
	b, err := io.ReadAll(c)
	if err != nil {
		t.Errorf("reading the stream failed: %v", err)
	}
	return string(b), time.Since(began)
}

// trickle sends a byte a second until the stream ends.
func trickle(c net.Conn) {
	for {
		if _, err := c.Write([]byte("x")); err != nil {
			return
		}
		time.Sleep(time.Second)
	}
}

// A slow request is cut off and logged. A timely request may wait long for its response.
func TestSlowRequestsEnd(t *testing.T) {
	for name, tt := range map[string]struct {
		first  string
		then   func(net.Conn)
		after  time.Duration // at most
		reason string
		answer string
	}{
		"nothing":       {"", nil, HeaderTimeout, RefusedTime, ""},
		"slow headers":  {"GET / HTTP/1.1\r\nX: ", trickle, HeaderTimeout, RefusedTime, ""},
		"no HTTP":       {"\x16\x03\x01\x02\r\n\r\n", nil, 0, RefusedShape, "400 Bad Request"},
		"large headers": {"GET / HTTP/1.1\r\nX: ", func(c net.Conn) { _, _ = c.Write(bytes.Repeat([]byte("x"), 100<<10)) }, time.Second, RefusedShape, "431"},
		"slow body":     {"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4096\r\n\r\n", trickle, bodyTimeout, "", "408 Request Timeout"},
		"no body":       {"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: 4096\r\n\r\n", nil, bodyTimeout, "", "408 Request Timeout"},
		"slow answer":   {"GET /slow HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", nil, 5 * time.Minute, "", "0 bytes of slow answer"},
		"a whole one":   {"POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 3\r\n\r\nabc", nil, 0, "", "3 bytes of a whole one"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				refused := newRefusedList()
				c := serveStreams(t, refused)(peer.ID(name))
				if _, err := io.WriteString(c, tt.first); err != nil {
					t.Fatal(err)
				}
				var sending sync.WaitGroup
				if tt.then != nil {
					sending.Go(func() { tt.then(c) })
				}
				answer, after := readUntilClosed(t, c)
				if !strings.Contains(answer, tt.answer) || after > tt.after+time.Second {
					t.Errorf("after %v: %q", after, answer)
				}
				c.Close()
				sending.Wait()
				synctest.Wait()
				if by := refused.Counts(); tt.reason != "" && by[tt.reason] != 1 || tt.reason == "" && len(by) != 0 {
					t.Errorf("refused %v", by)
				}
				if tt.reason != "" && !strings.Contains(refused.log.String(), "reason="+tt.reason) {
					t.Errorf("the log lacks the reason for the refusal: %q", refused.log)
				}
			})
		})
	}
}

func TestPeerThatDoesNotReadIsCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serveStreams(t, newRefusedList())("p")
		if _, err := io.WriteString(c, "GET /endless HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Read(make([]byte, 10)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(peerWriteTimeout + time.Second)
		synctest.Wait()
		if n, err := io.Copy(io.Discard, c); err != nil || n > 1<<20 {
			t.Errorf("%d bytes more, %v", n, err)
		}
	})
}

// Each peer has a limited share of streams, and busy peers cannot lock others out.
func TestStreamsOfTheAPIAreShared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refused := newRefusedList()
		open := serveStreams(t, refused)
		var first net.Conn
		for i := range maxAPIStreams / maxAPIStreamsPerPeer {
			for range maxAPIStreamsPerPeer + 1 {
				c := open(peer.ID(fmt.Sprintf("greedy %d", i)))
				if first == nil {
					first = c
					synctest.Wait() // it is the oldest
				}
			}
		}
		synctest.Wait()
		if n := refused.Counts()[RefusedRate]; n != maxAPIStreams/maxAPIStreamsPerPeer {
			t.Errorf("%d refused", n)
		}
		c := open("modest")
		if _, err := io.WriteString(c, "GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if answer, after := readUntilClosed(t, c); !strings.Contains(answer, "0 bytes of modest") || after != 0 {
			t.Errorf("after %v: %q", after, answer)
		}
		if _, after := readUntilClosed(t, first); after != 0 {
			t.Errorf("the busiest peer's oldest stream stayed open for %v more, want it closed at once", after)
		}
	})
}

// A peer is logged once a minute for each reason, and the number of logged peers is limited.
func TestRefusalLogIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRefusedList()
		for range 100 {
			r.Record("p", RefusedRate, errTooManyAPIStreams)
		}
		r.Record("p", RefusedTime, errNoRequest)
		const peers = maxLoggedRefusals + 100 // each one beyond the limit makes the list read all others
		for i := range peers {
			r.Record(peer.ID(fmt.Sprint(i)), RefusedRate, errTooManyAPIStreams)
		}
		if by := r.Counts(); by[RefusedRate] != 100+peers || by[RefusedTime] != 1 {
			t.Errorf("counted %v", by)
		}
		if n := strings.Count(r.log.String(), "\n"); n != maxLoggedRefusals {
			t.Errorf("%d lines", n)
		}
		time.Sleep(refusalLogInterval)
		r.log.Reset()
		r.Record("p", RefusedRate, errTooManyAPIStreams)
		if strings.Count(r.log.String(), "\n") != 1 {
			t.Errorf("a minute later: %q", r.log)
		}
	})
}
