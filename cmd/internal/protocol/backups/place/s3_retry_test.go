package place

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// openFakeStore returns a bucket whose requests go to handle, in the virtual time of t.
func openFakeStore(t *testing.T, handle http.HandlerFunc) *S3 {
	s, err := OpenS3(Address{To: "s3://bucket", Endpoint: "http://store.test", Region: "here", AccessKey: "a", SecretKey: "b"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	l := pipeListener{make(chan net.Conn), make(chan struct{})}
	s.transport.Proxy = nil
	s.transport.DialContext = func(context.Context, string, string) (net.Conn, error) {
		if handle == nil {
			return nil, errors.New("connection refused")
		}
		ours, theirs := net.Pipe()
		l.conns <- theirs
		return watchedConn{ours}, nil
	}
	server := &http.Server{Handler: handle}
	var served sync.WaitGroup
	served.Go(func() { _ = server.Serve(l) }) // it ends with ErrServerClosed
	t.Cleanup(func() {
		s.Close()
		server.Close()
		served.Wait()
	})
	return s
}

type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
}

func (l pipeListener) Addr() net.Addr { return &net.TCPAddr{} }
func (l pipeListener) Close() error   { close(l.closed); return nil }
func (l pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func TestARequestOutlastsPassingFailures(t *testing.T) {
	for _, c := range []struct {
		name            string
		status          int
		retryAfter      string
		down            time.Duration
		earliest        time.Duration
		wantErr         bool
		isUnavailable   bool
		uploads, noting int
	}{
		{"busy for a moment", 503, "", time.Millisecond, 0, false, false, 2, 0},
		{"asks for a pause", 429, "90", time.Second, 90 * time.Second, false, false, 2, 0},
		{"down for nine minutes", 500, "", 9 * time.Minute, 9 * time.Minute, false, false, 3, 2},
		{"down for good", 503, "", time.Hour, patience, true, true, 2, 1},
		{"asks for a day", 503, "86400", time.Hour, 0, true, true, 1, 0},
		{"refuses", 403, "", time.Hour, 0, true, false, 1, 0},
		{"is full", 507, "", time.Hour, 0, true, false, 1, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began, uploads, notes := time.Now(), 0, 0
				s := openFakeStore(t, func(w http.ResponseWriter, r *http.Request) {
					if n, _ := io.Copy(io.Discard, r.Body); n > 0 { // a failure shows in the count
						uploads++
					}
					if time.Since(began) < c.down {
						w.Header().Set("Retry-After", c.retryAfter)
						w.WriteHeader(c.status)
					} else if r.Method == http.MethodHead {
						w.WriteHeader(http.StatusNotFound)
					}
				})
				err := s.Put(progress.WithObserver(t.Context(), func(progress.Event) { notes++ }), "x", []byte("data"))
				took := time.Since(began)
				if (err != nil) != c.wantErr || errors.Is(err, ErrUnavailable) != c.isUnavailable || uploads != c.uploads || notes != c.noting || took < c.earliest || took > c.earliest+2*maxPause {
					t.Errorf("after %v, %d uploads and %d notes: %v", took, uploads, notes, err)
				}
			})
		})
	}
}

func TestAStoreThatHasNeverAnsweredFailsQuickly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		if _, err := openFakeStore(t, nil).List(t.Context(), "a"); !errors.Is(err, ErrUnavailable) || time.Since(began) > 5*time.Second {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestABrokenDownloadContinues(t *testing.T) {
	want := bytes.Repeat([]byte("0123456789"), 10_000)
	for _, knowsRanges := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			tries, lastRange := 0, ""
			s := openFakeStore(t, func(w http.ResponseWriter, r *http.Request) {
				lastRange = r.Header.Get("Range")
				if !knowsRanges {
					r.Header.Del("Range")
				}
				if tries++; tries > 1 {
					http.ServeContent(w, r, "", time.Now(), bytes.NewReader(want))
					return
				}
				w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
				w.Header().Set("Content-Length", fmt.Sprint(len(want)))
				if _, err := w.Write(want[:60_000]); err == nil && http.NewResponseController(w).Flush() == nil {
					<-r.Context().Done() // it stalls
				}
			})
			if got, err := s.Get(t.Context(), "x", int64(len(want))); err != nil || !bytes.Equal(got, want) || lastRange != "bytes=60000-" {
				t.Errorf("got %d bytes with the range %q: %v", len(got), lastRange, err)
			}
		})
	}
}

func TestAVersionedBucketIsNoticed(t *testing.T) {
	for version, want := range map[string]bool{"": false, "null": false, "3HL4kqtJ": true} {
		synctest.Test(t, func(t *testing.T) {
			s := openFakeStore(t, func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("X-Amz-Version-Id", version)
				w.WriteHeader(http.StatusNoContent)
			})
			if err := s.Delete(t.Context(), "x"); err != nil || IsVersioned(s) != want {
				t.Errorf("with the version %q: versioned is %v, %v", version, IsVersioned(s), err)
			}
		})
	}
}
