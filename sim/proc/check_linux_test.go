package proc

import (
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/scenario"
)

// This file makes each check fail, because a check that cannot fail proves nothing.

// answers are the responses of a fake daemon, by path.
type answers map[string]any

// serve starts a fake daemon with these answers.
func serve(t *testing.T, a answers) *client {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "api.sock")
	l, err := net.Listen("unix", socket)
	must(t, err)
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, known := a[r.URL.Path]
		if !known {
			http.NotFound(w, r)
			return
		}
		if err := json.NewEncoder(w).Encode(body); err != nil {
			t.Error(err)
		}
	})}
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() {
		if err := errors.Join(srv.Close(), <-ended); !errors.Is(err, http.ErrServerClosed) {
			t.Error(err)
		}
	})
	return newClient(socket)
}

// fakeSwarm is two fake daemons that each run one replica of an owner's instance. change may alter
// each node's answers first.
type fakeSwarm struct {
	*run
	id string
}

func newFakeSwarm(t *testing.T, change func(node int, a answers)) fakeSwarm {
	t.Helper()
	r := runWithoutHost(2)
	r.Note, r.res, r.seen, r.leased = func(string, ...any) {}, &Result{}, map[string]int{}, map[string]bool{}
	root := stmt.Key{1}
	r.network = stmt.NewNetworkID("x", root)
	o := newOwner(1, 0)
	au, err := authors.New(o.key, r.network, nil)
	must(t, err)
	id, made, err := au.Create(appspec.Spec{Name: "web", Replicas: 2, Pack: des.PackName(1), Phase: appspec.PhaseRunning})
	must(t, err)
	o.acked, o.named["web"], r.owners = made, id, []*owner{o}
	var list []map[string]any
	for i, n := range r.nodes {
		n.key = stmt.Key{byte(10 + i)}
		list = append(list, map[string]any{"key": n.key})
	}
	for i, n := range r.nodes {
		replicas := []any{
			map[string]any{"node": r.nodes[0].key, "slot": 0, "ready": true, "live": i == 0},
			map[string]any{"node": r.nodes[1].key, "slot": 1, "ready": true},
		}
		a := answers{
			"/v1/nodes":  list,
			"/v1/status": map[string]any{"nodes_alive": 2, "local_vms": 1},
			"/v1/instances": []any{map[string]any{
				"id": id, "name": "web", "pack": des.PackName(1), "owner": stmt.KeyOf(o.key),
				"desired": map[string]any{"replicas": 2}, "spec": map[string]any{"restart": 0}, "replicas": replicas,
			}},
			o.statementsPath(): statements{made},
		}
		if change != nil {
			change(i, a)
		}
		n.client = serve(t, a)
	}
	return fakeSwarm{r, id}
}

// first returns the only instance in the answers.
func (a answers) first() map[string]any { return a["/v1/instances"].([]any)[0].(map[string]any) }

func (a answers) replica(slot int) map[string]any {
	return a.first()["replicas"].([]any)[slot].(map[string]any)
}

// Correct answers pass. Each wrong answer breaks its own invariant and no other.
func TestWrongAnswersAreFound(t *testing.T) {
	ownerPath := newOwner(1, 0).statementsPath()
	for _, c := range []struct {
		name   string
		change func(node int, a answers)
		want   []des.Invariant
	}{
		{name: "nothing is wrong"},
		{"one of two nodes lists no instance", func(i int, a answers) {
			if i == 1 {
				a["/v1/instances"] = []any{}
			}
		}, []des.Invariant{Agrees, Settles, ListedAsSigned}},
		{"one of two nodes lists a node too few", func(i int, a answers) {
			if i == 1 {
				a["/v1/nodes"] = a["/v1/nodes"].([]map[string]any)[:1]
			}
		}, []des.Invariant{Agrees, Settles}},
		{"a replica is missing on all nodes", func(_ int, a answers) {
			a.first()["replicas"] = a.first()["replicas"].([]any)[:1]
		}, []des.Invariant{Settles}},
		{"two replicas of one slot", func(_ int, a answers) { a.replica(1)["slot"] = 0 }, []des.Invariant{Settles}},
		{"a replica that is not ready", func(_ int, a answers) { a.replica(1)["ready"] = false }, []des.Invariant{Settles}},
		{"a leased instance with two replicas", func(_ int, a answers) {
			a.first()["spec"].(map[string]any)["partition"] = appspec.PartitionFence
		}, []des.Invariant{Settles}},
		{"a VM that belongs to no replica", func(i int, a answers) {
			if i == 1 {
				a["/v1/status"].(map[string]any)["local_vms"] = 2
			}
		}, []des.Invariant{Settles}},
		{"the listed spec is not the signed one", func(_ int, a answers) {
			a.first()["spec"].(map[string]any)["restart"] = 1
		}, []des.Invariant{ListedAsSigned}},
		{"a listed instance has no statements", func(_ int, a answers) { a[ownerPath] = statements{} }, []des.Invariant{des.AckedKept, ListedAsSigned, des.AckedKept, ListedAsSigned}},
		{"one node lost acknowledged statements", func(i int, a answers) {
			if i == 1 {
				a[ownerPath], a["/v1/instances"] = statements{}, []any{}
			}
		}, []des.Invariant{Agrees, Settles, des.AckedKept}},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newFakeSwarm(t, c.change)
			// Check only once: the answers never change.
			r.Plan = &scenario.Plan{Scenario: &scenario.Scenario{Expect: scenario.Expect{Agree: time.Nanosecond, Settle: time.Nanosecond}}}
			must(t, r.checkAtEnd(t.Context()))
			r.expectBroken(t, "it", c.want...)
		})
	}
}

// A leased instance fails if it ran on two nodes at once, or was never seen. Other instances may do
// both.
func TestLeasesAreChecked(t *testing.T) {
	for _, c := range []struct {
		name   string
		leased bool
		spans  [][3]float64 // node, from, to
		want   []des.Invariant
	}{
		{"one after the other", true, [][3]float64{{0, 1, 5}, {1, 6, 9}}, nil},
		{"at once", true, [][3]float64{{0, 1, 5}, {1, 4, 9}}, []des.Invariant{des.LeasedOnce}},
		{"at once, but not leased", false, [][3]float64{{0, 1, 5}, {1, 4, 9}}, nil},
		{"never seen", true, nil, []des.Invariant{Settles}},
	} {
		r := newFakeSwarm(t, nil)
		r.leased[r.id], r.ticks = c.leased, &tickWatcher{Pause: 2 * time.Second}
		for _, s := range c.spans {
			for x := s[1]; x <= s[2]; x++ {
				at := r.began.Add(time.Duration(x * float64(time.Second)))
				r.ticks.Ticked(int(s[0]), r.id, 0, at, at)
			}
		}
		r.checkLeases()
		r.expectBroken(t, c.name, c.want...)
	}
}

// expectBroken checks which invariants a run broke, ignoring repetitions.
func (r *run) expectBroken(t *testing.T, name string, want ...des.Invariant) {
	t.Helper()
	var got []des.Invariant
	for _, b := range r.res.Bad {
		got = append(got, b.Of)
	}
	if !slices.Equal(slices.Compact(got), want) {
		t.Errorf("%s: found %v, want %v", name, r.res.Bad, want)
	}
}

// A process, mount, socket or folder that the daemons leave is found, and so is one that remains
// after the clean-up.
func TestLeftoversAreFound(t *testing.T) {
	skipUnlessAble(t)
	h := createHost(t, os.Getpid(), 2, nil)
	r := runWithoutHost(2)
	r.h, r.Note, r.res, r.seen = h, func(string, ...any) {}, &Result{}, map[string]int{}
	for _, n := range r.nodes {
		n.h, n.cmd, n.log = h, nil, h.path("log")
	}
	r.shutDownAll()
	r.expectBroken(t, "nothing is left")

	startSleeper(t, h, "ip", "netns", "exec", h.namespaceOf(1))
	inner := filepath.Join(h.diskDir(1), "inner")
	must(t, errors.Join(os.Mkdir(inner, 0o700), syscall.Mount("formsim", inner, "tmpfs", 0, "size=1m")))
	for _, n := range r.nodes {
		l, err := net.Listen("unix", filepath.Join(n.nodeDir(), "left.sock"))
		must(t, err)
		t.Cleanup(func() { _ = l.Close() }) // its file is removed with the run's folder
	}
	r.nodes[0].gone = true // such a node cleans nothing up
	r.shutDownAll()
	r.expectBroken(t, "a process, a mount and a socket", LeavesNothing)
	words := []string{"process ", inner, r.nodes[1].nodeDir()}
	if len(r.res.Bad) != len(words) {
		t.Fatal(r.res.Bad)
	}
	for k, word := range words {
		if !strings.Contains(r.res.Bad[k].What, word) {
			t.Errorf("the violation does not mention %s: %v", word, r.res.Bad[k])
		}
	}
}
