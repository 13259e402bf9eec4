package vmhost

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// moveSwarm has real Managers and real services for copies. The test plays their plans.
type moveSwarm struct {
	t     *testing.T
	vm    vmspec.VM
	nodes []*moveNode

	mu      sync.Mutex
	faults  map[string]func() // by step of a move; each runs once
	conns   []net.Conn
	noRoute func(from, to *moveNode) bool // for new streams; may be nil
}

type moveNode struct {
	*managed
	s     *moveSwarm
	r     rig
	key   stmt.Key
	votes string

	service *copies.Service // under s.mu; nil: formd is down
	cancel  func()
	ended   chan error
}

// newMoveSwarm runs vm on the first node, with all others as its standbys.
func newMoveSwarm(t *testing.T, vm vmspec.VM, rigs ...rig) *moveSwarm {
	s := &moveSwarm{t: t, vm: vm, faults: map[string]func(){}}
	for i, r := range rigs {
		r.cfg.Logger = r.cfg.Logger.With("node", i)
		s.nodes = append(s.nodes, &moveNode{s: s, r: r, key: stmt.Key{byte(i + 1)}, votes: t.TempDir()})
	}
	t.Cleanup(func() {
		for _, n := range s.nodes {
			n.die()
		}
	})
	for _, n := range s.nodes {
		n.start()
		n.plan(copies.Want{})
	}
	first := s.nodes[0]
	want := first.hold()
	want.Found = true
	first.plan(want)
	first.awaitHolding()
	return s
}

func (n *moveNode) start() {
	t := n.s.t
	m, err := New(n.r.cfg)
	if err != nil {
		t.Fatal(err)
	}
	if n.r.quick {
		lendTemplate(t, m, n.r.vm)
	}
	service, err := copies.New(copies.Config{Self: n.key, Dir: n.votes, Host: m, VMs: faultyHost{m, n.s}, Dial: n.dial, Logger: n.r.cfg.Logger,
		IsDead: func(k stmt.Key) bool { return n.s.nodes[k[0]-1].currentService() == nil },
		Admit:  func(string, stmt.Key, bool) (string, error) { return n.s.vm.OwnerKey, nil }})
	must(t, err)
	m.SetCopies(service)
	ctx, cancel := context.WithCancel(context.Background())
	ended, x := make(chan error, 1), runManager(t, m)
	go func() { ended <- service.Run(ctx) }()
	n.s.mu.Lock()
	defer n.s.mu.Unlock()
	n.managed, n.service, n.cancel, n.ended = x, service, cancel, ended
}

// interrupt begins to stop formd. Its VMs keep running.
func (n *moveNode) interrupt() {
	n.s.mu.Lock()
	defer n.s.mu.Unlock()
	n.service = nil
	n.managed.stop()
	n.cancel()
}

func (n *moveNode) stopFormd() {
	n.interrupt()
	if n.ended != nil {
		must(n.s.t, <-n.ended)
		n.ended = nil
	}
	n.end(n.s.t)
}

func (n *moveNode) die() {
	n.stopFormd()
	if n.r.real {
		killVMs(n.s.t, n.r.cfg.Dir)
	} else {
		n.r.cfg.Fake.Kill(n.s.vm.ID, "its host has died")
	}
}

func (n *moveNode) currentService() *copies.Service {
	n.s.mu.Lock()
	defer n.s.mu.Unlock()
	return n.service
}

func (n *moveNode) dial(_ context.Context, to stmt.Key) (net.Conn, error) {
	service := n.s.nodes[to[0]-1].currentService()
	if service == nil {
		return nil, errors.New("the node is down")
	}
	n.s.mu.Lock()
	defer n.s.mu.Unlock()
	if n.s.noRoute != nil && n.s.noRoute(n, n.s.nodes[to[0]-1]) {
		return nil, errors.New("no route")
	}
	ours, theirs := net.Pipe()
	n.s.conns = append(n.s.conns, ours)
	go service.Serve(context.Background(), n.key, theirs)
	return ours, nil
}

func (s *moveSwarm) setNoRoute(noRoute func(from, to *moveNode) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noRoute = noRoute
}

func (s *moveSwarm) breakStreams() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.conns {
		c.Close()
	}
}

func (n *moveNode) hold() copies.Want {
	w := copies.Want{Hold: true, Voters: []stmt.Key{n.key}}
	for _, o := range n.s.nodes {
		if o != n {
			w.Standbys = append(w.Standbys, o.key)
		}
	}
	if len(w.Standbys) == 2 {
		w.Voters = append(w.Voters, w.Standbys...)
	}
	return w
}

// plan sets a wish, and lists the VM if the wish needs it.
func (n *moveNode) plan(w copies.Want) {
	w.ID, w.Owner, w.Mode = n.s.vm.ID, n.s.vm.OwnerKey, copyrules.Sync
	var vms []vmspec.VM
	if w.Hold || !w.MoveFrom.IsZero() {
		vms = append(vms, n.s.vm)
	}
	n.sync(n.s.t, vms...)
	n.currentService().Set([]copies.Want{w})
}

func (n *moveNode) copyStatus() copies.Status { return n.currentService().Statuses()[n.s.vm.ID] }

// awaitHolding waits until the VM is ready, and all live nodes are in step and vote.
func (n *moveNode) awaitHolding() {
	n.s.t.Helper()
	live := slices.DeleteFunc(slices.Clone(n.s.nodes), func(o *moveNode) bool { return o.currentService() == nil })
	testwait.Until(n.s.t, max(n.r.patience, movewire.Patience), "the node runs the VM, with its standbys in step", func() bool {
		st := n.copyStatus()
		return st.Holds && st.Record.Holder.Node == n.key && len(st.Record.Standbys) == len(live)-1 && len(st.Record.Former) == 0 &&
			len(st.Record.Voters) == len(n.hold().Voters) && slices.ContainsFunc(n.List(), ready)
	})
}

// tryMove plays both plans until the move has ended, and returns the node that runs the VM then. It
// starts a formd again that a fault has interrupted.
func (s *moveSwarm) tryMove(from, to *moveNode) (*moveNode, copies.Move) {
	s.t.Helper()
	leave := from.hold()
	leave.MoveTo = to.key
	wants := map[*moveNode]copies.Want{from: leave, to: {MoveFrom: from.key}}
	to.plan(wants[to])
	from.plan(leave)
	var result copies.Move
	testwait.Until(s.t, max(from.r.patience, movewire.Patience), "the move ends", func() bool {
		if from.currentService() == nil {
			from.stopFormd()
			from.start()
			from.plan(leave)
		}
		if service := from.currentService(); service != nil {
			result = service.Statuses()[s.vm.ID].Move
		}
		return result.State != ""
	})
	holder := from
	if to.currentService() != nil && to.copyStatus().Holds || result.State == copies.MoveHandedOver {
		holder = to
	}
	if holder.currentService() == nil {
		holder.stopFormd()
		holder.start()
	}
	holder.plan(holder.hold())
	for _, n := range []*moveNode{from, to} {
		if n != holder && n.currentService() != nil {
			n.plan(copies.Want{})
		}
	}
	holder.awaitHolding()
	return holder, result
}

func (s *moveSwarm) failAt(step string, fault func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults[step] = fault
}

func (s *moveSwarm) reach(step string) {
	s.mu.Lock()
	fault := s.faults[step]
	delete(s.faults, step)
	s.mu.Unlock()
	if fault != nil {
		fault()
	}
}

// faultyHost lets faults strike between the steps of a move.
type faultyHost struct {
	*Manager
	s *moveSwarm
}

func (h faultyHost) BeginDeparture(ctx context.Context, id string) (livemove.Departure, error) {
	d, err := h.Manager.BeginDeparture(ctx, id)
	return faultyDeparture{d, h.s}, err
}

func (h faultyHost) BeginArrival(ctx context.Context, id string, offer json.RawMessage) (livemove.Arrival, error) {
	a, err := h.Manager.BeginArrival(ctx, id, offer)
	return faultyArrival{a, h.s}, err
}

type faultyDeparture struct {
	livemove.Departure
	s *moveSwarm
}

func (d faultyDeparture) SendMemory(to *livemove.Stream) error {
	d.s.reach("offered")
	return d.Departure.SendMemory(to)
}

func (d faultyDeparture) Freeze() (livemove.Frozen, error) {
	defer d.s.reach("frozen")
	return d.Departure.Freeze()
}

func (d faultyDeparture) Discard() error {
	defer d.s.reach("discarded")
	return d.Departure.Discard()
}

type faultyArrival struct {
	livemove.Arrival
	s *moveSwarm
}

func (a faultyArrival) ReceiveMemory(from *livemove.Stream) error {
	defer a.s.reach("loaded")
	return a.Arrival.ReceiveMemory(from)
}

func (a faultyArrival) Resume(frozen livemove.Frozen) error {
	defer a.s.reach("resumed")
	defer func() { a.s.t.Logf("the VM was paused for at most %v", time.Since(frozen.PausedAt)) }()
	return a.Arrival.Resume(frozen)
}
