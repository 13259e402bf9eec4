package runner

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/jobtable"
)

// swarm is three nodes with real runners, and guests with real tables of runs, in virtual time. It has one
// instance with the job "j". The job's command is a duration and an exit code.
type swarm struct {
	t     *testing.T
	dir   string
	epoch time.Duration // from the bubble's clock to the true time
	tasks sync.WaitGroup

	mu      sync.Mutex
	spec    appspec.Spec
	claims  []crdt.Claim
	nodes   [3]*node
	started []string // the true time and the slot of each command
	events  []string
}

type node struct {
	key    stmt.Key
	runner *Runner // nil: formd is down
	stop   func()
	skew   time.Duration
	side   int // of a partition
	isDead bool
	stale  []crdt.Claim // if set, the node sees these claims
	vms    map[int]*vm
}

type vm struct {
	table   jobtable.Table
	streams []net.Conn
	stopped chan struct{}
}

// inSwarm begins at an RFC 3339 time, with slot 0 on node 0.
func inSwarm(t *testing.T, start string, job appspec.Job, do func(*swarm)) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		at, err := time.Parse(time.RFC3339, start)
		if err != nil {
			t.Fatal(err)
		}
		if job.Command == nil {
			job.Command = []string{"3s", "0"}
		}
		s := &swarm{t: t, dir: dir, epoch: time.Until(at), spec: appspec.Spec{
			ID:     strings.Repeat("a", 32),
			Policy: appspec.Policy{Name: "web", Replicas: 2},
			Orders: appspec.Orders{Phase: appspec.PhaseRunning},
			Jobs:   map[string]appspec.Job{"j": job},
		}}
		for n := range s.nodes {
			s.nodes[n] = &node{key: stmt.Key{byte(n + 1)}, vms: map[int]*vm{}}
		}
		for n := range s.nodes {
			s.startFormd(n)
		}
		s.bootVM(0, 0)
		defer func() {
			for n, node := range s.nodes {
				s.stopFormd(n)
				for slot := range node.vms {
					s.stopVM(n, slot)
				}
			}
			s.tasks.Wait()
		}()
		time.Sleep(time.Millisecond) // no step of a test falls on a tick
		do(s)
	})
}

func (s *swarm) change(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
}

func (s *swarm) now() time.Time { return time.Now().Add(s.epoch).UTC() }

// runUntil waits for the next true time of day in UTC.
func (s *swarm) runUntil(clock string) {
	at, err := time.Parse(time.TimeOnly, clock)
	if err != nil {
		s.t.Fatal(err)
	}
	const day = 24 * time.Hour
	time.Sleep((at.Sub(at.Truncate(day)) - s.now().Sub(s.now().Truncate(day)) + time.Millisecond + day) % day)
	synctest.Wait()
}

func (s *swarm) describe(n *node) Instance {
	s.mu.Lock()
	defer s.mu.Unlock()
	claims := s.claims
	if n.stale != nil {
		claims = n.stale
	}
	w := world.World{
		Claims: map[string][]crdt.Claim{s.spec.ID: slices.Clone(claims)}, Dead: map[stmt.Key]time.Duration{},
		MayRun: func(*appspec.Spec, stmt.Key) bool { return true },
	}
	for _, o := range s.nodes {
		w.Nodes = append(w.Nodes, crdt.Node{Key: o.key, Labels: map[string]string{nodelabel.Jobs: nodelabel.JobsRun}, Total: crdt.Resources{CPUs: 8, Memory: 1 << 36, Disk: 1 << 40}})
		if o != n && (o.isDead || o.side != n.side) {
			w.Dead[o.key] = time.Hour
		}
	}
	var slots []int
	for slot := range 2 {
		if n.vms[slot] != nil {
			slots = append(slots, slot)
		}
	}
	return Describe(w, s.spec, slots)
}

func (s *swarm) startFormd(at int) {
	n := s.nodes[at]
	r, err := New(Config{
		Self: n.key, Dir: filepath.Join(s.dir, fmt.Sprint(at)), Logger: slog.New(slog.DiscardHandler),
		List: func() ([]Instance, bool) {
			if i := s.describe(n); slices.ContainsFunc(i.Claims, func(c crdt.Claim) bool { return c.Node == n.key }) {
				return []Instance{i}, true
			}
			return nil, true
		},
		Find: func(string) (Instance, bool) { return s.describe(n), true },
		Now: func() (now time.Time) {
			s.change(func() { now = s.now().Add(n.skew) })
			return now
		},
		Dial: func(ctx context.Context, to stmt.Key) (net.Conn, error) { return s.dial(ctx, n, s.nodes[to[0]-1]) },
		Exec: func(_ context.Context, _ string, slot int, req guestwire.ExecRequest) (net.Conn, error) {
			return s.exec(n, slot, req)
		},
		OnEvent: func(_ Instance, _ int, kind, _ string) {
			s.change(func() { s.events = append(s.events, kind) })
		},
	})
	if err != nil {
		s.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- r.Run(ctx) }()
	s.change(func() { n.runner, n.isDead, n.stop = r, false, func() { cancel(); <-ended } })
}

func (s *swarm) stopFormd(at int) {
	if n := s.nodes[at]; n.runner != nil {
		s.change(func() { n.runner = nil })
		n.stop()
	}
}

// hop is the delay of a stream, during which other things happen.
const hop = 310 * time.Millisecond

func (s *swarm) dial(ctx context.Context, from, to *node) (net.Conn, error) {
	time.Sleep(hop)
	s.mu.Lock()
	defer s.mu.Unlock()
	if to.runner == nil || from.runner == nil || from.side != to.side {
		return nil, errors.New("unreachable")
	}
	ours, theirs := net.Pipe()
	r := to.runner
	s.tasks.Go(func() { _ = r.Serve(ctx, from.key, theirs) }) // the asker sees a refusal
	return ours, nil
}

func (s *swarm) exec(n *node, slot int, req guestwire.ExecRequest) (net.Conn, error) {
	time.Sleep(hop)
	s.mu.Lock()
	defer s.mu.Unlock()
	v := n.vms[slot]
	if v == nil {
		return nil, ErrNoVM
	}
	ours, theirs := net.Pipe()
	v.streams = append(v.streams, theirs)
	s.tasks.Go(func() {
		defer theirs.Close()
		v.table.Serve(context.Background(), req, theirs, func(call guestwire.JobCall, out io.Writer, end func(guestwire.JobAnswer)) bool {
			s.change(func() { s.started = append(s.started, fmt.Sprintf("%s/%d", s.now().Format("15:04"), slot)) })
			s.tasks.Go(func() { end(v.runCommand(call, out)) })
			return true
		})
	})
	return ours, nil
}

func (v *vm) runCommand(call guestwire.JobCall, out io.Writer) guestwire.JobAnswer {
	fmt.Fprint(out, "output of ", call.Run)
	took, _ := time.ParseDuration(call.Argv[0])
	select {
	case <-time.After(took):
		return guestwire.JobAnswer{State: guestwire.JobExited, Exit: int(call.Argv[1][0] - '0')}
	case <-time.After(time.Duration(call.Seconds) * time.Second):
		return guestwire.JobAnswer{State: guestwire.JobTimedOut, Exit: 143}
	case <-v.stopped:
		return guestwire.JobAnswer{State: guestwire.JobInterrupted}
	}
}

func (s *swarm) attachVM(at, slot int, v *vm) {
	s.change(func() {
		s.nodes[at].vms[slot] = v
		s.claims = append(s.claims, crdt.Claim{Node: s.nodes[at].key, Slot: slot, Ready: true, StartedAt: s.now().Unix(), Generation: uint64(s.now().Unix())})
	})
}

func (s *swarm) detachVM(at, slot int) (v *vm) {
	s.change(func() {
		n := s.nodes[at]
		v = n.vms[slot]
		delete(n.vms, slot)
		s.claims = slices.DeleteFunc(slices.Clone(s.claims), func(c crdt.Claim) bool { return c.Node == n.key && c.Slot == slot })
		for _, c := range v.streams {
			c.Close()
		}
	})
	return v
}

func (s *swarm) bootVM(at, slot int) { s.attachVM(at, slot, &vm{stopped: make(chan struct{})}) }

// stopVM is a power cut: the node learns nothing from the guest.
func (s *swarm) stopVM(at, slot int) { close(s.detachVM(at, slot).stopped) }

func (s *swarm) moveLive(from, to int) { s.attachVM(to, 0, s.detachVM(from, 0)) }

func (s *swarm) killNode(at int) {
	s.stopFormd(at)
	s.stopVM(at, 0)
	s.change(func() { s.nodes[at].isDead = true })
}

func (s *swarm) listStarted() (out string) {
	s.change(func() { out = strings.Join(s.started, " ") })
	return out
}

// listRuns returns the states of the runs that a node reports, and how many each has missed.
func (s *swarm) listRuns(at int) string {
	report, err := s.nodes[at].runner.Report(context.Background(), s.spec.ID)
	if err != nil {
		s.t.Fatal(err)
	}
	var out []string
	for _, r := range report.Runs {
		out = append(out, strings.TrimSuffix(fmt.Sprintf("%s+%d", r.State, r.Missed), "+0"))
	}
	return strings.Join(out, " ")
}

func (s *swarm) expect(what, got, want string) {
	s.t.Helper()
	if got != want {
		s.t.Errorf("%s: got %q, want %q", what, got, want)
	}
}

func (s *swarm) expectEvents(want string) {
	s.t.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expect("events", strings.Join(s.events, " "), want)
}
