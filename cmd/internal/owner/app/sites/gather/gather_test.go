package gather

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/net/sitelog"
	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt/stmt"
)

var site = accesslog.Site{Owner: "me", Instance: "web"}

// nodes is a Source with real logs.
type nodes struct {
	t        *testing.T
	mu       sync.Mutex
	list     []Ingress
	logs     map[stmt.Key]*sitelog.Log
	failures map[stmt.Key]error
}

func newNodes(t *testing.T) *nodes {
	return &nodes{t: t, logs: map[stmt.Key]*sitelog.Log{}, failures: map[stmt.Key]error{}}
}

// serve records a request a second later, on a node that starts if it is new.
func (n *nodes) serve(node byte, path string) {
	time.Sleep(time.Second + time.Millisecond)
	n.mu.Lock()
	defer n.mu.Unlock()
	key := stmt.Key{node}
	if n.logs[key] == nil {
		l, err := sitelog.Open(sitelog.Config{Dir: n.t.TempDir()})
		if err != nil {
			n.t.Fatal(err)
		}
		n.logs[key], n.list = l, append(n.list, Ingress{key, string(node)})
	}
	n.logs[key].Add(site, accesslog.Entry{Path: path})
}

func (n *nodes) fail(node byte, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.failures[stmt.Key{node}] = err
}

func (n *nodes) List(context.Context) ([]Ingress, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.list, nil
}

func (n *nodes) Read(_ context.Context, node stmt.Key, q accesslog.Query) (accesslog.Page, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := n.failures[node]; err != nil {
		return accesslog.Page{}, err
	}
	return n.logs[node].Read(site, q)
}

func collect(ctx context.Context, s Source, r Request) (string, error) {
	var got []string
	err := Run(ctx, s, r, func(l Line) error {
		got = append(got, l.NodeName+l.Path)
		return nil
	})
	return strings.Join(got, " "), err
}

func TestTheLogsOfAllNodesAreMergedByTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNodes(t)
		n.serve('a', "/1")
		n.serve('b', "/2")
		second := time.Now()
		n.serve('b', "/3")
		n.serve('a', "/4")
		for r, want := range map[Request]string{{}: "a/1 b/2 b/3 a/4", {Tail: 2}: "b/3 a/4", {Since: second}: "b/2 b/3 a/4"} {
			if got, err := collect(t.Context(), n, r); got != want || err != nil {
				t.Errorf("%+v: %s, %v; want %s", r, got, err, want)
			}
		}
		for range 2 * accesslog.PageSize {
			n.serve('a', "/5")
		}
		n.serve('b', "/6")
		if got, err := collect(t.Context(), n, Request{}); err != nil || strings.Count(got, "a/5") != 2*accesslog.PageSize || !strings.HasSuffix(got, "b/6") {
			t.Errorf("several pages give %d entries, %v", strings.Count(got, "/"), err)
		}
		n.fail('a', errors.New("no route"))
		if got, err := collect(t.Context(), n, Request{}); got != "b/2 b/3 b/6" || err == nil || !strings.Contains(err.Error(), "incomplete") {
			t.Errorf("with a silent node: %s, %v", got, err)
		}
		n.fail('a', keystore.ErrPassword)
		n.fail('b', keystore.ErrPassword)
		if _, err := collect(t.Context(), n, Request{}); !errors.Is(err, keystore.ErrPassword) {
			t.Errorf("with a key that cannot be opened: %v", err)
		}
	})
}

func TestFollowingOutlastsNodesButNotTheRightToRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNodes(t)
		n.serve('a', "/old")
		n.serve('a', "/1")
		var got string
		ended := make(chan error)
		go func() {
			var err error
			got, err = collect(t.Context(), n, Request{Follow: true, Tail: 1})
			ended <- err
		}()
		synctest.Wait()
		n.fail('a', errors.New("restarts"))
		n.serve('a', "/2")
		n.serve('a', "/3")
		n.fail('a', nil)
		time.Sleep(time.Minute)
		n.serve('b', "/4")
		n.serve('b', "/5")
		time.Sleep(time.Minute)
		refusal := api.Problemf(api.ExitNotAllowed, "no longer a key of its owner")
		n.fail('a', refusal)
		n.fail('b', refusal)
		if err := <-ended; got != "a/1 a/2 a/3 b/4 b/5" || api.ExitCode(err) != api.ExitNotAllowed {
			t.Errorf("%s, %v", got, err)
		}
	})
}

// liar repeats one hostile entry for ever.
type liar struct{}

func (liar) List(context.Context) ([]Ingress, error) { return []Ingress{{Name: "x"}}, nil }

func (liar) Read(context.Context, stmt.Key, accesslog.Query) (accesslog.Page, error) {
	return accesslog.Page{Entries: []accesslog.Entry{{Time: time.Unix(1, 0), Path: "/\x1b[2J\nforged"}}, More: true}, nil
}

func TestANodeCannotForgeLinesOrHoldTheReader(t *testing.T) {
	if got, err := collect(t.Context(), liar{}, Request{}); got != "x/%1B[2J%0Aforged" || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}
