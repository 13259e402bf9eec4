package reconcile

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/live"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/testing/golden"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

var network = stmt.NewNetworkID("test", stmt.Key{})

// machine is a node whose parts are real but for the network, the store and the
// hypervisor.
type machine struct {
	t     *testing.T
	hub   *hub
	lib   *library
	dir   string
	n     byte
	key   stmt.Key
	shelf *fakeStore
	mesh  *GuestMesh // nil: none, and no release starts beside the old VM

	copier Copier // may be nil

	clock   clock
	end     *endpoint
	state   *statesync.Replica
	gate    *gate // between the state and the reconciler
	late    bool  // see gate
	vms     *vmhost.Manager
	counted *counters
	rec     *Reconciler
	prober  *Prober
	vault   *SecretStore
	fake    *vmhost.Fake
	forged  atomic.Pointer[world.World] // the World that the vault gets instead of the real one
	leases  *Leases
	out     chan struct{} // see Config.Removed; nil: never
	unserve func(context.Context)
	barred  atomic.Bool   // see Config.NeverAdmitted
	disk    atomic.Uint64 // that it offers now
	hangs   atomic.Bool   // VMs that start now do not become ready
	lingers atomic.Bool   // VMs that start now take an hour to stop
	refuses atomic.Bool   // see Config.Refuses
	rejects atomic.Bool   // see Config.Accepts
	wakes   atomic.Int64  // calls of Config.Woke
	stop    context.CancelFunc
	stopped chan error
}

func newMachine(t *testing.T, h *hub, l *library, n byte) *machine {
	m := &machine{t: t, hub: h, lib: l, dir: t.TempDir(), n: n, key: stmt.KeyOf(keyOf(n)), shelf: newFakeStore(l)}
	m.start()
	t.Cleanup(m.kill)
	return m
}

// start runs the machine on what its directory holds.
func (m *machine) start() {
	m.t.Helper()
	m.disk.CompareAndSwap(0, 100<<30)
	m.end = m.hub.join(m.key)
	must := func(err error) {
		must(m.t, err)
	}
	run, err := HostRunID(m.dir)
	must(err)
	m.state, err = statesync.Open(statesync.ReplicaConfig{
		Run: run,
		Dir: filepath.Join(m.dir, "state"), Key: keyOf(m.n), Network: network, Engine: crdt.NewModel(), Gossip: m.end, Streams: m.end,
		SyncInterval: 200 * time.Millisecond, Boot: m.clock.now,
	})
	must(err)
	m.gate = &gate{State: m.state, late: m.late}
	m.fake = &vmhost.Fake{Script: func(vmspec.VM) vmhost.FakeRun {
		if m.hangs.Load() {
			return vmhost.FakeRun{Unhealthy: "it hangs"}
		}
		if m.lingers.Load() {
			return vmhost.FakeRun{StopAfter: time.Hour}
		}
		return vmhost.FakeRun{ReadyAfter: 50 * time.Millisecond}
	}}
	m.vms, err = vmhost.New(vmhost.Config{
		Dir: filepath.Join(m.dir, "vms"), Driver: vmhost.DriverFake, Logger: slog.New(slog.DiscardHandler), Fake: m.fake,
	})
	must(err)
	m.prober = NewProber(ProberConfig{
		Self: m.key, Key: keyOf(m.n), Gossip: m.end, Streams: m.end, View: m.state.View, Now: m.clock.now,
		Times: live.Config{Interval: 100 * time.Millisecond, Indirect: 250 * time.Millisecond, Timeout: 500 * time.Millisecond},
	})
	m.vault = NewSecretStore(SecretStoreConfig{
		Key: keyOf(m.n), Now: m.clock.now, Dir: filepath.Join(m.dir, "secrets"), Streams: m.end, View: m.state.View, World: func() world.World {
			if w := m.forged.Load(); w != nil {
				return *w
			}
			return m.rec.WorldOf(m.state.View())
		},
	})
	m.counted = &counters{VMs: m.vms, Liveness: m.prober}
	must(os.MkdirAll(filepath.Join(m.dir, "leases"), 0o700))
	m.leases, err = NewLeases(LeasesConfig{
		Run: run, YieldedToTwin: m.state.YieldedToTwin(),
		Self: m.key, Streams: m.end, View: m.state.View, VMs: m.vms, Pause: m.vms.Pause, Dir: filepath.Join(m.dir, "leases"),
		Ready: func() bool { return m.rec.Deciding() }, Times: testLeases,
	})
	must(err)
	m.rec, err = New(Config{
		Disk: m.disk.Load, Writes: func() bool { return m.leases.VoteWriteError() == "" },
		YieldedToTwin: m.state.YieldedToTwin(), Removed: m.out, Unserve: m.unserve, NeverAdmitted: m.barred.Load,
		Now: m.clock.now, Woke: func() { m.wakes.Add(1) },
		Self: m.key, State: m.gate, View: m.state.View, Loaded: m.state.View(), Content: m.shelf, Keeper: m.shelf,
		VMs: countedVMs{m.counted}, Liveness: countedLiveness{m.counted}, Vault: m.vault, Leases: m.leases, GuestMesh: m.mesh, Streams: m.end, StartsBeside: m.mesh != nil,
		SetDeletedFunc: m.vms.SetDeletedFunc, AsideDisks: m.vms.AsideDisks, SetStandbyVMs: countedVMs{m.counted}.SetStandbyVMs,
		RenameOutdatedDisks: m.vms.RenameOutdatedDisks, Copies: m.copier, CutStopShort: m.vms.CutStopShort,
		Accepts: func(stmt.Key) bool { return !m.rejects.Load() }, Refuses: func(*appspec.Spec) (string, bool) { return "", m.refuses.Load() },
		Dir: filepath.Join(m.dir, "reconcile"), Addrs: func() []string { return nil }, TakeoverDelay: 300 * time.Millisecond,
		Node: crdt.Node{Total: crdt.Resources{CPUs: 4, Memory: 8 << 30, Disk: 100 << 30}},
	})
	must(err)
	ctx, cancel := context.WithCancel(context.Background())
	m.stop, m.stopped = cancel, make(chan error, 1)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.state.Run(ctx) })
	g.Go(func() error { return m.vms.Run(ctx) })
	g.Go(func() error { return m.prober.Run(ctx) })
	g.Go(func() error { return m.vault.Run(ctx) })
	g.Go(func() error { return m.leases.Run(ctx) })
	g.Go(func() error { return m.rec.Run(ctx) })
	go func() { m.stopped <- g.Wait() }()
}

// kill takes the machine off the network and ends it, its fake VMs included.
func (m *machine) kill() {
	if m.stop == nil {
		return
	}
	m.end.setCut(true)
	m.stop()
	if err := <-m.stopped; err != nil {
		m.t.Errorf("machine %d: %v", m.n, err)
	}
	m.stop = nil
}

// clock is a machine's time since boot. It can be stopped, and then
// put forward.
type clock struct {
	mu      sync.Mutex
	stopped bool
	at      time.Duration // if stopped
	booted  time.Time     // if set, the clock follows package time, which synctest controls
}

func (c *clock) now() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped {
		return c.at
	}
	if !c.booted.IsZero() {
		return time.Since(c.booted)
	}
	return boottime.Now()
}

// stop puts the clock forward and stops it there.
func (c *clock) stop(forward time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.stopped {
		c.at = boottime.Now()
	}
	c.stopped, c.at = true, c.at+forward
}

// owner signs changes and hands them to a machine.
type owner struct {
	t  *testing.T
	a  *crdt.Author
	id string
}

func ship(t *testing.T, m *machine, pack string, replicas int) *owner {
	t.Helper()
	a, err := authors.New(keyOf(200), network, nil)
	must(t, err)
	id, raws, err := a.Create(appspec.Spec{
		Name: "web", Replicas: replicas,
		Pack: pack, VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30,
		Phase: appspec.PhaseRunning,
	})
	must(t, err)
	o := &owner{t, a, id}
	o.submit(m, raws)
	return o
}

func (o *owner) submit(m *machine, raws [][]byte) {
	o.t.Helper()
	if _, err := m.state.Submit(context.Background(), raws...); err != nil {
		o.t.Fatal(err)
	}
}

func (o *owner) set(m *machine, f func(*appspec.Spec)) {
	o.t.Helper()
	raws, err := o.a.Set(o.id, f)
	must(o.t, err)
	o.submit(m, raws)
}

// ready returns the nodes with ready claims on the instance in m's view, by slot. Any other claim
// is an error.
func (o *owner) ready(m *machine, replicas int) (map[int]stmt.Key, error) {
	out := map[int]stmt.Key{}
	for _, c := range m.state.View().Claims(o.id) {
		if _, dead := m.prober.Dead()[c.Node]; dead {
			continue
		}
		if !c.Ready {
			return nil, fmt.Errorf("slot %d is %s (%s)", c.Slot, c.Phase, c.Reason)
		}
		if _, twice := out[c.Slot]; twice {
			return nil, fmt.Errorf("slot %d is held twice", c.Slot)
		}
		out[c.Slot] = c.Node
	}
	if len(out) != replicas {
		return nil, fmt.Errorf("%d of %d replicas", len(out), replicas)
	}
	return out, nil
}

func (o *owner) waitReady(m *machine, replicas int) (out map[int]stmt.Key) {
	o.t.Helper()
	within(o.t, 20*time.Second, fmt.Sprintf("%d replicas", replicas), func() (err error) {
		out, err = o.ready(m, replicas)
		return err
	})
	return out
}

// Four nodes run an instance through its life: it is shipped, loses a node that returns, and is
// updated, scaled, drained and deleted.
func TestLifeOfAnInstance(t *testing.T) {
	h, l := newHub(), newLibrary()
	p1, p2 := l.add("one", rootnode.RunConfig{}), l.add("two", rootnode.RunConfig{})
	all := map[stmt.Key]*machine{}
	var ms []*machine
	for n := range byte(4) {
		m := newMachine(t, h, l, n+1)
		ms, all[m.key] = append(ms, m), m
	}
	o := ship(t, ms[0], p1, 2)
	held := o.waitReady(ms[3], 2)
	if held[0] == held[1] {
		t.Fatal("two replicas run on the same node")
	}

	victim := all[held[0]]
	witness := ms[slices.IndexFunc(ms, func(m *machine) bool { return m != victim })]
	victim.kill()
	within(t, 20*time.Second, "takeover", func() error {
		now, err := o.ready(witness, 2)
		if err == nil && now[0] == victim.key {
			err = errors.New("the dead machine still holds the slot")
		}
		return err
	})
	victim.start()
	within(t, 20*time.Second, "the returned node stops its surplus replica", func() error {
		if n := len(victim.vms.List()); n != 0 {
			return fmt.Errorf("%d VMs", n)
		}
		_, err := o.ready(victim, 2)
		return err
	})

	o.set(witness, func(s *appspec.Spec) { s.Pack = p2 })
	within(t, 20*time.Second, "the update", func() error {
		if _, err := o.ready(witness, 2); err != nil {
			return err
		}
		for _, c := range witness.state.View().Claims(o.id) {
			if c.Pack != p2 {
				return fmt.Errorf("slot %d runs %s", c.Slot, c.Pack)
			}
		}
		return nil
	})

	o.set(witness, func(s *appspec.Spec) { s.Replicas = 3 })
	held = o.waitReady(witness, 3)
	drained := all[held[2]]
	must(t, drained.rec.SetDraining(true))
	within(t, 20*time.Second, "the drained node has no VMs", func() error {
		if n := len(drained.vms.List()); n != 0 {
			return fmt.Errorf("%d VMs", n)
		}
		_, err := o.ready(witness, 3)
		return err
	})

	// Every node that had a replica still has its disk, whether it was superseded, replaced or
	// drained.
	for _, m := range []*machine{victim, drained} {
		if len(m.vms.AsideDisks()) == 0 {
			t.Errorf("node %d has not set its disk aside", m.n)
		}
	}
	raws, err := o.a.Delete(o.id)
	must(t, err)
	o.submit(witness, raws)
	for _, m := range ms {
		within(t, 20*time.Second, "nothing of the deleted instance is left", func() error {
			if n, c, d := len(m.vms.List()), len(m.state.View().ClaimsBy(m.key)), len(m.vms.AsideDisks()); n+c+d != 0 {
				return fmt.Errorf("machine %d: %d VMs, %d claims, %d disks aside", m.n, n, c, d)
			}
			return nil
		})
	}
}

// A failed fetch is retried and shows its reason. After a few attempts the node gives up the slot.
func TestFetchFailuresShow(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	p := l.add("one", rootnode.RunConfig{})
	l.setFail(p, errors.New("no route to origin"))
	m := newMachine(t, h, l, 1)
	o := ship(t, m, p, 1)
	claim := func(check func(c crdt.Claim) bool) func() error {
		return func() error {
			cs := m.state.View().Claims(o.id)
			if len(cs) != 1 || !check(cs[0]) {
				return fmt.Errorf("%+v", cs)
			}
			return nil
		}
	}
	within(t, 20*time.Second, "the claim shows why the fetch failed", claim(func(c crdt.Claim) bool {
		return c.Phase == crdt.ClaimFetching && c.Reason == "no route to origin"
	}))
	within(t, 20*time.Second, "failed", claim(func(c crdt.Claim) bool { return c.Phase == crdt.ClaimFailed }))
	l.setFail(p, nil)
	within(t, 30*time.Second, "the replica becomes ready", claim(func(c crdt.Claim) bool { return c.Ready }))
}

// A running VM, and so its disk, survives when its definition cannot be built again.
func TestRunningVMOutlivesItsDefinition(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	p := l.add("one", rootnode.RunConfig{})
	m := newMachine(t, h, l, 1)
	o := ship(t, m, p, 1)
	o.waitReady(m, 1)
	first := m.vms.List()[0]
	l.setFail(p, errors.New("gone from the swarm"))
	m.shelf.drop(p)
	m.rec.Rescan(context.Background())
	m.rec.Kick()
	within(t, 20*time.Second, "the claim shows the reason", func() error {
		if c := m.state.View().Claims(o.id)[0]; !c.Ready || !strings.Contains(c.Reason, "pack ") {
			return fmt.Errorf("%+v", c)
		}
		return nil
	})
	if now := m.vms.List(); len(now) != 1 || now[0].Launches != first.Launches || !now[0].StartedAt.Equal(first.StartedAt) {
		t.Errorf("the VM was stopped or restarted: %+v, was %+v", now, first)
	}
}

// A node that lost its state keeps its VMs, which peers or the owner may still know. A node that
// learns of a deletion during its absence ends them.
func TestVMsOutliveALostState(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	p := l.add("one", rootnode.RunConfig{})
	m := newMachine(t, h, l, 1)
	o := ship(t, m, p, 1)
	o.waitReady(m, 1)
	m.kill()
	must(t, os.RemoveAll(filepath.Join(m.dir, "state")))
	m.start()
	within(t, 30*time.Second, "the node plans again and keeps the unknown VM", func() error {
		m.rec.mu.Lock()
		defer m.rec.mu.Unlock()
		if _, kept := m.rec.applied[appspec.VMID(o.id, 0)]; !kept || len(m.rec.world.Nodes) == 0 || len(m.rec.lastTimers.Stray) == 0 {
			return errors.New("not yet")
		}
		return nil
	})
	if _, err := os.Stat(filepath.Join(m.dir, "vms", appspec.VMID(o.id, 0))); err != nil || len(m.vms.List()) != 1 {
		t.Fatalf("VMs: %+v, %v", m.vms.List(), err)
	}
	m.rec.packs.collectGarbage(context.Background())
	if !slices.Equal(m.rec.packs.completePacks(), []string{p}) {
		t.Errorf("GC kept the packs %v, want only the running VM's pack", m.rec.packs.completePacks())
	}
	raws, err := o.a.Delete(o.id)
	must(t, err)
	o.submit(m, raws)
	within(t, 20*time.Second, "the deleted instance's VM is removed", func() error {
		if n := len(m.vms.List()); n != 0 {
			return fmt.Errorf("%d VMs", n)
		}
		return nil
	})
}

// While claims cannot be published, no VM starts, but unwanted VMs still end.
func TestUnpublishedClaims(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	p := l.add("one", rootnode.RunConfig{})
	m := newMachine(t, h, l, 1)
	ended, kept := ship(t, m, p, 1), ship(t, m, p, 1)
	ended.waitReady(m, 1)
	kept.waitReady(m, 1)
	m.gate.setFail(errors.New("disk full"))
	waits := ship(t, m, p, 1)
	raws, err := ended.a.Delete(ended.id)
	must(t, err)
	ended.submit(m, raws)
	within(t, 20*time.Second, "one VM is left", func() error {
		if vms := m.vms.List(); len(vms) != 1 || vms[0].ID != appspec.VMID(kept.id, 0) {
			return fmt.Errorf("%+v", vms)
		}
		return nil
	})
	m.gate.setFail(nil)
	waits.waitReady(m, 1)
}

// Packs that are not claimed, spare, leased or pinned are collected.
func TestCollectKeepsLeases(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	m := newMachine(t, h, l, 1)
	used, leased := l.add("used", rootnode.RunConfig{}), l.add("leased", rootnode.RunConfig{})
	o := ship(t, m, used, 1)
	o.waitReady(m, 1)
	must(t, m.rec.Fetch(context.Background(), cidOf("leased"), nil, nil))
	m.shelf.mu.Lock()
	m.shelf.here[l.add("old", rootnode.RunConfig{})] = true
	m.shelf.mu.Unlock()
	m.rec.packs.collectGarbage(context.Background())
	if got, want := m.rec.packs.completePacks(), []string{used, leased}; len(got) != 2 || !slices.Contains(got, want[0]) || !slices.Contains(got, want[1]) {
		t.Errorf("kept %v, want %v", got, want)
	}
	m.rec.packs.now = func() time.Duration { return boottime.Now() + 2*PackRetention }
	m.rec.packs.collectGarbage(context.Background())
	if got := m.rec.packs.completePacks(); !slices.Equal(got, []string{used}) {
		t.Errorf("GC kept %v after the lease expired, want %v", got, used)
	}
}

// The drain flag outlives a restart.
func TestDrainIsKept(t *testing.T) {
	t.Parallel()
	h, l := newHub(), newLibrary()
	m := newMachine(t, h, l, 1)
	drains := func(want bool) {
		t.Helper()
		within(t, 10*time.Second, fmt.Sprintf("draining=%v", want), func() error {
			if n, ok := m.state.View().Node(m.key); !ok || n.Draining != want {
				return fmt.Errorf("%+v", n)
			}
			return nil
		})
	}
	drains(false)
	must(t, m.rec.SetDraining(true))
	drains(true)
	m.kill()
	m.start()
	drains(true)
	must(t, m.rec.SetDraining(false))
	drains(false)
}

// defineVM maps a spec and its pack to a VM. The golden file is what QEMU and the guest receive.
func TestDefine(t *testing.T) {
	l := newLibrary()
	s := newFakeStore(l)
	pack := l.add("hello-server", rootnode.RunConfig{
		VCPU: 2, MemoryBytes: 1 << 30, DiskBytes: 10 << 30, Workdir: "/app", Entrypoint: []string{"python3", "hello.py"},
		Users:  []rootnode.User{{Name: "bigdog", PasswordHash: "$6$x", Groups: []string{"adm"}, Sudo: true, SSHAuthorizedKeys: []string{"ssh-ed25519 A"}, DisableRoot: true}},
		Env:    []rootnode.EnvVar{{Scope: "system", Key: "PORT", Value: "80"}, {Scope: "user:bigdog", Key: "A", Value: "b"}},
		Expose: []rootnode.Port{{Port: 8080, Proto: "tcp", Public: true}},
		Health: &rootnode.Health{Kind: "http", Port: 8080, Path: "/healthz", Interval: 1500, Timeout: 500, Retries: 4}, Restart: "on-failure",
	})
	s.here[pack] = true
	spec := &appspec.Spec{
		ID:   "abc",
		Name: "web", SSHKeys: []string{"ssh-ed25519 OWNER"},
		VCPU: 2, MemoryBytes: 2 << 30, DiskBytes: 10 << 30, Expose: []string{"8080/tcp", "9090", "bad"},
		Env: map[string]string{"PORT": "81", "B": "c"},
	}
	vm, err := defineVM(context.Background(), s, new(rootCache), spec, plan.VM{
		ID: "abc-1", Slot: plan.Slot{Instance: "abc", Slot: 1}, Pack: pack, Run: true, Incarnation: "inc", Restart: 7,
	})
	must(t, err)
	got, err := json.MarshalIndent(vm, "", "  ")
	must(t, err)
	golden.Check(t, "testdata/vm.json", string(got)+"\n")
	if err := vm.Validate(); err != nil {
		t.Error(err)
	}
	if _, err := defineVM(context.Background(), s, new(rootCache), spec, plan.VM{Pack: cidOf("absent").String()}); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("absent pack: %v", err)
	}
}

func TestARemovedNodeThatCannotStopItsVMsFails(t *testing.T) {
	t.Parallel()
	l := newLibrary()
	m := &machine{t: t, hub: newHub(), lib: l, dir: t.TempDir(), n: 1, key: stmt.KeyOf(keyOf(1)), shelf: newFakeStore(l), out: make(chan struct{})}
	m.start()
	defer m.stop()
	m.counted.syncFails.Store(true)
	close(m.out)
	select {
	case err := <-m.stopped:
		if !errors.Is(err, errSync) {
			t.Errorf("the node has ended with %v", err)
		}
	case <-time.After(time.Minute):
		t.Error("the node runs on without its reconciler")
	}
}
