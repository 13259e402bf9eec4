package ingress

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// syncLog is a log buffer that is safe for concurrent use.
type syncLog struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (t *syncLog) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.b.Write(p)
}

func (t *syncLog) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.b.String()
}

// A request that times out is not retried. The response and the log name the limit, and the replica
// still counts as healthy.
func TestSlowAnswer(t *testing.T) {
	var begun atomic.Int32
	release := make(chan struct{})
	defer close(release)
	slow := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/report" {
			begun.Add(1)
			select {
			case <-release:
			case <-r.Context().Done():
			}
			return
		}
		fmt.Fprint(w, "ok")
	})
	rs := replicas{"a": serveReplica(t, "a", slow), "b": serveReplica(t, "b", slow)}
	var log syncLog
	f := run(t, rs, func(c *Config) {
		c.Limits.Answer = 300 * time.Millisecond
		c.Logger = slog.New(slog.NewTextHandler(&log, nil))
	})
	f.serves("x.example", 80, "a", "b")
	// The second round uses a kept-alive connection.
	for n := range int32(2) {
		for range 4 {
			f.get("x.example", "/") // both have connections
		}
		status, body := f.get("x.example", "/report")
		if status != http.StatusGatewayTimeout || !strings.Contains(body, "300ms") || !strings.Contains(body, AnswerLimit) {
			t.Errorf("the client got %d %q, want a 504 that names the limit", status, body)
		}
		if got := begun.Load(); got != n+1 {
			t.Errorf("%d slow requests were sent, but the replicas received %d", n+1, got)
		}
	}
	if !strings.Contains(log.String(), "limit="+AnswerLimit) || !strings.Contains(log.String(), "host=x.example") {
		t.Errorf("the log does not name the limit and the host: %s", log.String())
	}
	for _, b := range f.allBackends() {
		if _, out, _ := b.currentLoad(); out {
			t.Errorf("%s was marked unhealthy for a slow answer", b.replica)
		}
	}
	if f.Stats().Repeated != 0 {
		t.Errorf("repeated %d", f.Stats().Repeated)
	}
}

// A busy replica that is not ready gets no new requests, and has no time limit for its open ones.
func TestBusyReplica(t *testing.T) {
	came, release := make(chan struct{}), make(chan struct{})
	report := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		came <- struct{}{}
		<-release
		fmt.Fprint(w, "report")
	})
	f := run(t, replicas{"busy": serveReplica(t, "busy", report), "other": serveReplica(t, "other", echoHandler("other"))},
		func(c *Config) { c.Limits.Drain = time.Millisecond })
	f.serves("x.example", 80, "busy")
	answer := make(chan string)
	go func() {
		_, body := f.get("x.example", "/report")
		answer <- body
	}()
	<-came
	service := serviceOf(80, "other", "busy")
	service.Replicas[1].NotReady = true
	f.Set(Desired{Sites: map[string]Service{"x.example": service}})
	for range 20 { // it is never chosen, and outlives the drain timeout
		if _, body := f.get("x.example", "/"); !strings.HasPrefix(body, "other: ") {
			t.Fatalf("%q answers", body)
		}
	}
	close(release)
	if body := <-answer; body != "report" {
		t.Errorf("the busy replica's client got %q, want the report", body)
	}
}

// A replaced replica has the drain timeout to finish a request, and its successor does not retry.
func TestReplacedWhileItWorks(t *testing.T) {
	var begun atomic.Int32
	came := make(chan struct{}, 8)
	works := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		begun.Add(1)
		came <- struct{}{}
		<-r.Context().Done()
	})
	f := run(t, replicas{"old": serveReplica(t, "old", works), "new": serveReplica(t, "new", works)},
		func(c *Config) { c.Limits.Drain = 50 * time.Millisecond })
	f.serves("x.example", 80, "old")
	go func() {
		<-came
		f.serves("x.example", 80, "new")
	}()
	status, body := f.get("x.example", "/report")
	if status != http.StatusGatewayTimeout || !strings.Contains(body, "replaced") || begun.Load() != 1 {
		t.Errorf("%d %q, begun %d times", status, body, begun.Load())
	}
}
