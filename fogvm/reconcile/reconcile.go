// Package reconcile is one machine's loop, the one place where the leaves meet:
// view → claim → fetch → launch → report. What to do is decided by package plan;
// this package gathers its input and carries its output out.
//
// Guarantees: nothing is claimed, launched, stopped or deleted before the state
// has been synchronised after a start, and again after every sleep of the machine
// or of this process (package boottime); every step may be repeated, so a
// crash at any point is repaired by the next start; VMs keep running while this
// package does not. A VM and its disk end by what the state says of the instance,
// never because something could not be read, defined or published, nor because
// the state was lost (a day later they do).
//
// Not guaranteed: that a step is carried out at once; what fails (a fetch, a
// launch, a write) is tried again with back-off and shows as a reason in the
// claim.
package reconcile

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/fogvm/boottime"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
	"github.com/formthefog/formation/store"
)

// Reconciler is the loop. Its methods are safe for concurrent use.
type Reconciler struct {
	cfg  Config
	log  *slog.Logger
	kick chan struct{}

	vigil *boottime.Vigil

	packs *packs

	mu       sync.Mutex
	deciding bool
	since    time.Duration // when deciding became what it is
	draining bool
	applied  map[string]definition      // last definition of each VM, by ID
	broken   map[string]definitionError // why a VM could not be defined, by ID
	world    plan.World
	told     plan.Timers // as of the last decision; nobody changes them
	claimed  bool        // what this node claims is of this run

	// Owned by the loop.
	ranks    plan.Ranks
	briefed  plan.World // of the last look, for this loop alone
	timers   plan.Timers
	served   []string             // instances that the last decision has a claim on, or stands by for
	expected map[release]fogvm.VM // as the hypervisor was last told
	woke     time.Duration        // as of the vigil, when what is decided on was held
	node     string               // the register as last published, rendered
	decided  []plan.Decision      // of the last look whose claims were published
}

// New loads what an earlier run left in cfg.Dir.
func New(cfg Config) (*Reconciler, error) {
	if cfg.Now == nil {
		cfg.Now = boottime.Now
	}
	if cfg.Leases == nil {
		cfg.Leases = noLeases{}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("reconcile: %w", err)
	}
	r := &Reconciler{
		cfg: cfg, log: cfg.Logger, kick: make(chan struct{}, 1), vigil: boottime.NewVigil(cfg.Now),
		broken: map[string]definitionError{}, since: cfg.Now(),
	}
	var err error
	if r.applied, err = loadDefinitions(r.path("vms.json")); err != nil {
		return nil, fmt.Errorf("reconcile: %w", err)
	}
	if _, err := os.Stat(r.path("draining")); err == nil {
		r.draining = true
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("reconcile: %w", err)
	}
	if cfg.Loaded != nil {
		r.timers = plan.Remember(r.WorldOf(cfg.Loaded), cfg.Self, r.vmStatus())
	}
	r.packs = newPacks(cfg, r.vigil.Woke, r.Kick)
	return r, nil
}

func (r *Reconciler) path(name string) string { return filepath.Join(r.cfg.Dir, name) }

// Kick has the loop look again soon. It never blocks.
func (r *Reconciler) Kick() {
	select {
	case r.kick <- struct{}{}:
	default:
	}
}

// SetDraining starts or ends the draining of this node; it outlives a restart.
func (r *Reconciler) SetDraining(draining bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	var err error
	if draining {
		err = os.WriteFile(r.path("draining"), nil, 0o600)
	} else if err = os.Remove(r.path("draining")); errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err != nil {
		return fmt.Errorf("drain: %w", err)
	}
	r.draining = draining
	r.Kick()
	return nil
}

// Draining says whether this node hands its replicas over to others.
func (r *Reconciler) Draining() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.draining
}

// World is what the last decision was made on.
func (r *Reconciler) World() plan.World {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.world
}

// WorldOf is the World of a view with this node's own probes.
func (r *Reconciler) WorldOf(v *crdt.View) plan.World {
	w := plan.WorldOf(v, r.cfg.Self, r.cfg.Liveness.Dead())
	w.Seen = map[stmt.Key]bool{}
	for i := range w.Instances {
		for _, k := range w.Instances[i].Voters {
			w.Seen[k] = k == r.cfg.Self || r.cfg.Liveness.Sees(k)
		}
	}
	w.Stale = r.stale(v)
	return w
}

// stale is plan.World.Stale: what the state tells of other nodes, and, until this node has
// claimed anew, what it sees of its own VMs.
func (r *Reconciler) stale(v *crdt.View) func(crdt.Claim) string {
	vms := sync.OnceValue(r.vmStatus)
	return func(c crdt.Claim) string {
		switch {
		case c.Node == r.cfg.Self && r.lacks(c, vms), c.Node != r.cfg.Self && v.Ended(c):
			return plan.StaleRestarted
		case c.Node != r.cfg.Self && r.cfg.Liveness.Returned(c.Node):
			return plan.StaleReturned
		}
		return ""
	}
}

// lacks says whether a claim of this node is of an earlier run, and its VM does not run.
func (r *Reconciler) lacks(c crdt.Claim, vms func() map[string]plan.VMStatus) bool {
	r.mu.Lock()
	claimed := r.claimed
	r.mu.Unlock()
	if claimed {
		return false
	}
	vm, there := vms()[plan.VMID(c.Instance, c.Slot)]
	return !there || vm.Phase == plan.VMStopped || vm.Phase == plan.VMFailed
}

// Explain says why the replicas of an instance are where they are, and what this
// node is about to do of itself.
func (r *Reconciler) Explain(v *crdt.View, s *crdt.Spec) plan.Explanation {
	w := r.WorldOf(v)
	r.mu.Lock()
	timers := r.told
	r.mu.Unlock()
	return plan.Explain(plan.Input{
		Now: r.cfg.Now(), Self: r.cfg.Self, World: w, VMs: r.vmStatus(), Packs: r.packs.status([]string{s.Pack}), Accepts: r.cfg.Accepts,
		TakeoverDelay: r.cfg.TakeoverDelay, Hysteresis: r.cfg.Hysteresis, Timers: timers,
	}, s)
}

// Fetch brings a pack here for somebody who asks, beside what the loop fetches,
// and keeps it for Lease. from are asked first.
func (r *Reconciler) Fetch(ctx context.Context, c cid.Cid, from []peer.ID, progress func(store.Progress)) error {
	return r.packs.fetchNow(ctx, c, from, progress)
}

// Rescan looks again what the store holds, after something else changed it.
func (r *Reconciler) Rescan(ctx context.Context) { r.packs.scan(ctx) }

// refresh is how often the loop looks without a reason, and renews its
// register's list of packs.
const refresh = 15 * time.Second

// Run reconciles until ctx ends, and then returns nil. The VMs are left alone.
func (r *Reconciler) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { r.vigil.Run(ctx); return nil })
	g.Go(func() error { return r.packs.run(ctx) })
	g.Go(func() error { return r.loop(ctx) })
	if err := g.Wait(); err != nil && ctx.Err() == nil {
		return err
	}
	return nil
}

func (r *Reconciler) loop(ctx context.Context) error {
	views := r.cfg.State.Watch(ctx)
	timer := time.NewTimer(refresh)
	defer timer.Stop()
	synced := r.cfg.State.Synced(0)
	var secrets <-chan struct{}
	if r.cfg.Vault != nil {
		secrets = r.cfg.Vault.Changed()
	}
	barred := false
	for {
		select {
		case <-r.cfg.TakenOut:
			return r.leave(ctx)
		default:
		}
		if barred && !r.cfg.Barred() {
			barred, synced = false, r.cfg.State.Synced(r.woke)
		}
		if r.slept() {
			synced = r.cfg.State.Synced(r.woke)
		}
		wait := refresh
		// What Watch gave last may be older than this node's own claims: by it a slot that
		// was just taken over is free, and its VM would be stopped.
		wake, err := r.step(ctx, r.cfg.View())
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			r.log.Warn("reconcile", "err", err)
			wait = time.Second
		} else if wake != 0 {
			wait = min(wait, max(wake-r.cfg.Now(), 0))
		}
		timer.Reset(wait)
		select {
		case <-ctx.Done():
			return nil
		case _, ok := <-views:
			if !ok {
				return nil
			}
		case <-r.cfg.TakenOut: // seen above
		case <-synced:
			if barred = r.cfg.Barred != nil && r.cfg.Barred(); barred {
				synced = nil
				continue
			}
			synced = nil
			r.setDeciding(true)
		case <-r.cfg.GaveWay:
			r.setDeciding(false)
			r.cfg.VMs.Hold()
			<-ctx.Done()
			return nil
		case <-r.vigil.Changed():
		case <-r.cfg.VMs.Changed():
		case <-secrets:
		case <-r.cfg.Liveness.Changed():
		case <-r.cfg.Leases.Changed():
		case <-r.kick:
		case <-timer.C:
		}
	}
}

// leave shuts down all VMs, until ctx ends: the network has replaced them, or will. Each
// is named, so that its disk stays where it is.
func (r *Reconciler) leave(ctx context.Context) error {
	r.setDeciding(false)
	r.cfg.VMs.Hold()
	if r.cfg.Unserve != nil {
		r.cfg.Unserve(ctx)
	}
	r.cfg.Leases.Want(nil) // each lease is renewed until its VM has stopped
	var stopped []fogvm.VM
	for _, s := range r.cfg.VMs.List() {
		stopped = append(stopped, fogvm.VM{ID: s.ID, Incarnation: s.Incarnation, Restart: s.Restart})
	}
	if err := r.cfg.VMs.Sync(ctx, stopped); err != nil && ctx.Err() == nil {
		return fmt.Errorf("shut down the VMs of a node that was taken out: %w", err)
	}
	<-ctx.Done()
	return nil
}

// slept says whether the machine or this process has slept since it was asked
// last. If so nothing that was known counts until the state is synchronised anew,
// and slots become vacant when that is seen then.
func (r *Reconciler) slept() bool {
	woke := r.vigil.Woke()
	if woke == r.woke {
		return false
	}
	r.log.Warn("this node slept: it decides nothing before it has synchronised; VMs run on")
	r.cfg.VMs.Hold()
	if r.cfg.Woke != nil {
		r.cfg.Woke()
	}
	r.woke, r.timers = woke, r.timers.Awake()
	r.setDeciding(false)
	return true
}

// awake says whether what the loop knows still counts.
func (r *Reconciler) awake() bool { return r.vigil.Woke() == r.woke }

func (r *Reconciler) setDeciding(deciding bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.deciding != deciding {
		r.since = r.cfg.Now()
		if deciding && r.cfg.CutOff != nil && r.cfg.CutOff() {
			r.log.Warn("no other node of the network has answered: this node decides by what it knows")
		} else {
			r.log.Info("state", "synchronised", deciding)
		}
	}
	r.deciding = deciding
}

// Deciding says whether the state has been synchronised since the node started or
// last slept, so that it is acted upon.
func (r *Reconciler) Deciding() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.deciding
}

// Undecided is for how long the node has not decided, because it synchronises; 0: it
// decides.
func (r *Reconciler) Undecided() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.deciding {
		return 0
	}
	return max(r.cfg.Now()-r.since, 1)
}

// step looks once. Before the state is synchronised only the register is
// published, and what must not run without the voters is stopped. A sleep in the
// midst of a step ends it where it is.
func (r *Reconciler) step(ctx context.Context, view *crdt.View) (time.Duration, error) {
	w := r.WorldOf(view)
	r.mu.Lock()
	r.world = w
	r.mu.Unlock()
	ranked := w
	ranked.Ranks = &r.ranks // for this loop alone
	ranked = ranked.Briefed(r.briefed)
	r.briefed = ranked
	// Nothing that cannot be published keeps what runs from being looked after.
	nodeErr := r.publishNode(ctx, ranked.Used(r.cfg.Self))
	r.cfg.Liveness.SetInterest(plan.Interest(ranked, r.cfg.Self))
	if !r.Deciding() {
		return 0, errors.Join(nodeErr, r.isolated(ctx, w))
	}
	secrets := r.wantSecrets(view, w)
	out := plan.Plan(plan.Input{
		Now: r.cfg.Now(), Self: r.cfg.Self, World: ranked, VMs: r.vmStatus(),
		Packs: r.packs.status(relevant(w, r.cfg.Self)), Accepts: r.cfg.Accepts, Secrets: secrets,
		TakeoverDelay: r.cfg.TakeoverDelay, Hysteresis: r.cfg.Hysteresis, Timers: r.timers,
		Leases: r.cfg.Leases.Status(),
	})
	if !r.awake() {
		return 0, nodeErr
	}
	r.timers = out.Timers
	served := out.Standby
	for _, c := range out.Claims {
		served = append(served, c.Instance)
	}
	if slices.Sort(served); !slices.Equal(r.served, served) {
		r.served = served
		r.wantSecrets(view, w)
	}
	r.mu.Lock()
	r.told = out.Timers
	r.mu.Unlock()
	r.packs.want(out.Fetch, out.Keep, w, len(out.Timers.Stray) == 0)
	r.cfg.GuestMesh.address(view.Rank, w, r.cfg.Self, out.Claims)
	// A claim is published before its VM is started, so that others know. When
	// that fails nothing starts, but what is here is still run, stopped and ended.
	claimErr := r.cfg.State.SetClaims(ctx, out.Claims)
	if !r.awake() {
		return 0, errors.Join(nodeErr, claimErr)
	}
	if claimErr != nil {
		claimErr = fmt.Errorf("publish claims: %w", claimErr)
		out.VMs = r.present(out.VMs)
	} else {
		r.mu.Lock()
		r.claimed = true
		r.mu.Unlock()
		r.tell(out.Decisions)
	}
	r.cfg.Leases.Want(out.Leases) // voters must know the claims
	r.expect(ctx, w, out.Spare)
	return out.Wake, errors.Join(nodeErr, claimErr, r.sync(ctx, w, out.VMs))
}

// wantSecrets has the vault get the secrets of the instances that this node has
// claims on, or stands by for. It says which instances' secrets are not all here.
func (r *Reconciler) wantSecrets(view *crdt.View, w plan.World) map[string]string {
	var own []string
	for _, c := range w.Own(r.cfg.Self) {
		own = append(own, c.Instance)
	}
	own = append(own, r.served...)
	slices.Sort(own)
	own = slices.Compact(own)
	out := map[string]string{}
	for i := range w.Instances {
		if id := w.Instances[i].ID; len(view.Secrets(id)) > 0 {
			out[id] = crdt.AwaitsSecrets
			if _, ours := slices.BinarySearch(own, id); ours && r.cfg.Vault != nil {
				delete(out, id)
			}
		}
	}
	if r.cfg.Vault != nil {
		maps.Copy(out, r.cfg.Vault.Want(view, w, own))
	}
	return out
}

// isolated stops what must not run where most of its voters do not answer.
func (r *Reconciler) isolated(ctx context.Context, w plan.World) error {
	want := plan.Isolated(w, r.cfg.Self, r.vmStatus())
	r.mu.Lock()
	defined := !slices.ContainsFunc(want, func(v plan.VM) bool { _, ok := r.applied[v.ID]; return !ok })
	r.mu.Unlock()
	if len(want) == 0 {
		return nil
	}
	if !defined {
		return errors.New("voters are lost, and the VMs here cannot be told apart before the state is synchronised")
	}
	return r.sync(ctx, w, want)
}

// present are those VMs that are on this host already.
func (r *Reconciler) present(vms []plan.VM) []plan.VM {
	here := map[string]bool{}
	for _, s := range r.cfg.VMs.List() {
		here[s.ID] = true
	}
	return slices.DeleteFunc(vms, func(v plan.VM) bool { return !here[v.ID] })
}

// relevant are the packs a decision may ask about.
func relevant(w plan.World, self stmt.Key) []string {
	var out []string
	for i := range w.Instances {
		out = append(out, w.Instances[i].Pack)
	}
	for _, c := range w.Own(self) {
		out = append(out, c.Pack)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// publishNode publishes this node's register, when it differs from the last one. used is
// what its replicas take.
func (r *Reconciler) publishNode(ctx context.Context, used crdt.Resources) error {
	n := r.cfg.Node
	if r.cfg.Disk != nil {
		n.Total.Disk = max(r.cfg.Disk(), used.Disk)
	}
	n.Key, n.Addrs, n.Holds = r.cfg.Self, r.cfg.Addrs(), r.packs.holds()
	r.mu.Lock()
	n.Draining = r.draining
	r.mu.Unlock()
	if r.cfg.Mesh != nil {
		n.MeshKey, n.Address4 = r.cfg.Mesh()
	}
	labels := map[string]string{plan.DisksLabel: plan.DisksKept, plan.VolumesLabel: plan.VolumesKept, plan.TasksLabel: plan.TasksRun, plan.ImagesLabel: plan.ImagesRun}
	if r.cfg.AcceptLabel != nil {
		labels[plan.AcceptLabel] = r.cfg.AcceptLabel()
	}
	if r.cfg.Writes != nil && !r.cfg.Writes() {
		labels[plan.WritesLabel] = plan.WritesNothing
	}
	maps.Copy(labels, n.Labels)
	n.Labels = labels
	text := fmt.Sprint(n) // maps are printed in key order
	if text == r.node {
		return nil
	}
	if err := r.cfg.State.SetNode(ctx, n); err != nil {
		return fmt.Errorf("publish node: %w", err)
	}
	r.node = text
	return nil
}
