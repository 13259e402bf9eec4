package ingress

import (
	"bufio"
	"net"
	"net/http"
	"strconv"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
)

func (f *front) sets(s Service) { f.Set(Desired{Sites: map[string]Service{"site": s}}) }

func changing(r Replica) Service { return Service{Port: 80, Changing: true, Replicas: []Replica{r}} }

// post sends a request in the background. The channel gets its status and body.
func (f *front) post() <-chan string {
	answer := make(chan string, 1)
	go func() {
		res, body, err := f.request(f.client, "POST", "site", "/", "order")
		if err != nil {
			answer <- err.Error()
			return
		}
		answer <- strconv.Itoa(res.StatusCode) + " " + body
	}()
	return answer
}

func (f *front) awaitWaiting(n int64) {
	f.t.Helper()
	testwait.Until(f.t, time.Minute, "clients to wait", func() bool { return f.waiting.Load() == n })
}

func TestRequestWaitsForTheNextReplica(t *testing.T) {
	t.Parallel()
	for name, during := range map[string]Replica{"known to be down": {ID: "a", NotReady: true}, "still listed as ready": {ID: "a"}} {
		a := serveReplica(t, "a", echoHandler("a"))
		f := run(t, replicas{"a": a}, nil)
		f.serves("site", 80, "a")
		a.kill()
		f.sets(changing(during))
		answer := f.post()
		f.awaitWaiting(1)
		a.revive()
		f.sets(changing(Replica{ID: "a", Run: 2}))
		if got := <-answer; got != "200 a: POST / order" {
			t.Errorf("a replica that is %s: %s", name, got)
		}
	}
}

func TestConnectionWaitsForTheNextReplica(t *testing.T) {
	t.Parallel()
	f, port := run(t, replicas{"a": echoReplica(t, "a")}, nil), Port{"tcp", freePort(t)}
	set := func(r Replica) { f.Set(Desired{Ports: map[Port]Service{port: changing(r)}}) }
	set(Replica{ID: "a"})
	set(Replica{ID: "a", NotReady: true})
	var c net.Conn
	testwait.UntilNil(t, time.Minute, "the port to open", func() (err error) {
		c, err = net.Dial("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port.Number)))
		return err
	})
	defer c.Close()
	f.awaitWaiting(1)
	set(Replica{ID: "a"})
	if line, err := bufio.NewReader(c).ReadString('\n'); line != "a\n" {
		t.Errorf("%q, %v", line, err)
	}
}

func TestRequestsWaitOnlyForAReplicaThatIsExpectedBack(t *testing.T) {
	t.Parallel()
	down := changing(Replica{ID: "a", NotReady: true})
	for name, tc := range map[string]struct {
		limits Limits
		sets   []Service
	}{
		"it never served":        {Limits{Hold: time.Hour}, []Service{down}},
		"it is not changing":     {Limits{Hold: time.Hour}, []Service{serviceOf(80, "a"), serviceOf(80)}},
		"it takes too long":      {Limits{Hold: 100 * time.Millisecond}, []Service{serviceOf(80, "a"), down}},
		"too many clients wait ": {Limits{Hold: time.Hour, Requests: 1}, []Service{serviceOf(80, "a"), down}},
	} {
		f := run(t, replicas{}, func(c *Config) { c.Limits = tc.limits })
		for _, s := range tc.sets {
			f.sets(s)
		}
		if status, _ := f.get("site", "/"); status != http.StatusServiceUnavailable {
			t.Errorf("%s: status %d", name, status)
		}
	}
}

// The replica's host stops the old VM once its connections have ended.
func TestNextRunGetsNewConnectionsAndOldRequestsFinish(t *testing.T) {
	t.Parallel()
	arrived, finish := make(chan struct{}), make(chan struct{})
	a := serveReplica(t, "a", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == "POST" {
			close(arrived)
			<-finish
		}
		echoHandler("a").ServeHTTP(w, r)
	}))
	f := run(t, replicas{"a": a}, func(c *Config) { c.Limits.Drain = time.Nanosecond })
	f.serves("site", 80, "a")
	answer := f.post()
	<-arrived
	f.get("site", "/") // leaves an idle connection
	old := f.allBackends()[0]
	f.sets(changing(Replica{ID: "a", Run: 2}))
	f.get("site", "/")
	if a.dialled() != 3 {
		t.Errorf("%d connections, want a third for the next run", a.dialled())
	}
	close(finish)
	if got := <-answer; got != "200 a: POST / order" {
		t.Error(got)
	}
	testwait.Until(t, time.Minute, "the old connections to end", func() bool {
		old.mu.Lock()
		defer old.mu.Unlock()
		return len(old.conns) == 0
	})
	testwait.Until(t, time.Minute, "the old run to be forgotten", func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return len(f.byName) == 1
	})
	a.kill() // so that the next request needs a new connection
	a.revive()
	if status, body := f.get("site", "/"); status != http.StatusOK {
		t.Errorf("after the old run has ended: %d %s", status, body)
	}
}
