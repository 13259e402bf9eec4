// Package reconcile is the main loop of a node. It connects the shared state, the store and the
// VMs: view → claim → fetch → launch → report. Package crdt/place/plan makes the decisions; this
// package gathers its input and carries out its output. It also drives the probes (Prober), the
// leases (Leases) and the exchange of secrets (Vault).
//
// Guarantees:
//
//   - Nothing is claimed, launched, stopped or deleted until the state is synchronised, after a
//     start and after every sleep of the host or the process (see package boottime).
//   - Every step can be repeated, so the next start repairs a crash at any point.
//   - VMs keep running while this package does not.
//   - A VM and its disk end only because of the instance's state, never because something could not
//     be read, defined or published. If the state is lost, they end a day later.
//
// Not guaranteed: that a step succeeds at once. A failed fetch, launch or write is retried with
// back-off, and shows as a reason in the claim.
package reconcile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
)

// Reconciler makes a node run what the plan assigns to it. Its methods are safe for concurrent use.
type Reconciler struct {
	cfg  Config
	log  *slog.Logger
	kick chan struct{}

	sleeps *boottime.SleepDetector

	packs    *packCache
	hostKeys *hostKeyStore

	mu           sync.Mutex
	deciding     bool
	since        time.Duration // when deciding last changed
	draining     bool
	leaving      *leaving                   // nil unless the host shuts down
	applied      map[string]vmDefinition    // last definition of each VM, by ID
	broken       map[string]definitionError // why a VM could not be defined, by ID
	world        world.World
	lastTimers   plan.Timers // of the last plan; read-only
	hasPublished bool        // this process has published claims
	publishedIn  uint64      // the view's version after the first claims were published

	// Owned by the loop.
	ranks      world.Ranks
	indexed    world.World // of the last step, with its index
	timers     plan.Timers
	served     []string                 // instances that the last plan claims or stands by for
	spare      []string                 // instances whose pack the last plan keeps for a takeover
	expected   map[releaseKey]vmspec.VM // as last passed to the VM manager
	wokeAt     time.Duration            // the last wake from sleep that the loop has handled
	lastRecord string                   // the last published node record, as text
	decided    []plan.Decision          // of the last step whose claims were published
	evictions  evictions
	roots      rootCache
	homes      *slotHomes
	ownHomes   map[string]crdt.Home // of this node's claims, by VM ID

	onlyRefreshes bool // nothing has happened since the last step
}

// New loads what an earlier run left in cfg.Dir.
func New(cfg Config) (*Reconciler, error) {
	if cfg.Now == nil {
		cfg.Now = boottime.Now
	}
	if cfg.MemoryShortage == nil {
		cfg.MemoryShortage = func() vmhost.Shortage { return vmhost.Shortage{} }
	}
	if cfg.Leases == nil {
		cfg.Leases = noLeases{}
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("reconcile: %w", err)
	}
	r := &Reconciler{
		cfg: cfg, log: cfg.Logger, kick: make(chan struct{}, 1), sleeps: boottime.NewSleepDetector(cfg.Now),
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
	if r.hostKeys, err = loadHostKeys(r, r.path("host-keys")); err != nil {
		return nil, fmt.Errorf("reconcile: %w", err)
	}
	if r.homes, err = loadSlotHomes(r.path("homes.json")); err != nil {
		r.log.Warn("cannot read the mesh addresses of vacant slots; their next replicas get new ones", "err", err)
	}
	if cfg.Loaded != nil {
		r.timers = plan.Remember(r.WorldOf(cfg.Loaded), cfg.Self, r.vmStatus())
	}
	r.packs = newPacks(cfg, r.sleeps.Woke, r.Kick)
	return r, nil
}

func (r *Reconciler) path(name string) string { return filepath.Join(r.cfg.Dir, name) }

// Kick makes the loop plan again soon. It never blocks.
func (r *Reconciler) Kick() { wakeup.Send(r.kick) }

// SetDraining starts or ends the drain of this node. The setting survives a restart.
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

// Draining reports whether this node is handing its replicas to other nodes.
func (r *Reconciler) Draining() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.draining
}

// World returns the input of the last plan.
func (r *Reconciler) World() world.World {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.world
}

// WorldOf combines a view with the results of this node's probes.
func (r *Reconciler) WorldOf(v *crdt.View) world.World {
	w := world.Of(v, r.cfg.Self, r.cfg.Liveness.Dead())
	w.Seen = map[stmt.Key]bool{}
	for i := range w.Instances {
		for _, k := range w.Instances[i].Voters {
			w.Seen[k] = k == r.cfg.Self || r.cfg.Liveness.Sees(k)
		}
	}
	w.Stale = r.staleCheck(v)
	return w
}

// staleCheck returns a function for world.World.Stale. It judges other nodes' claims by the view and
// the probes. It judges this node's claims by its VMs, until it has published new claims.
func (r *Reconciler) staleCheck(v *crdt.View) func(crdt.Claim) string {
	vms := sync.OnceValue(r.vmStatus)
	detector, _ := r.cfg.Liveness.(returnDetector)
	return func(c crdt.Claim) string {
		switch {
		case c.Node == r.cfg.Self && r.isLeftoverClaim(v, c, vms), c.Node != r.cfg.Self && v.IsFromEarlierBoot(c):
			return world.StaleRestarted
		case c.Node != r.cfg.Self && detector != nil && detector.Returned(c.Node):
			return world.StaleReturned
		}
		return ""
	}
}

// isLeftoverClaim reports whether an earlier process published c, and its VM does not run.
func (r *Reconciler) isLeftoverClaim(v *crdt.View, c crdt.Claim, vms func() map[string]plan.VMStatus) bool {
	r.mu.Lock()
	claimed := r.hasPublished && v.Version() >= r.publishedIn // an older view still has the leftovers
	r.mu.Unlock()
	if claimed {
		return false
	}
	vm, exists := vms()[appspec.VMID(c.Instance, c.Slot)]
	return !exists || vm.Phase == plan.VMStopped || vm.Phase == plan.VMFailed
}

// Explain tells why the replicas of an instance are where they are, and what this node will do
// next.
func (r *Reconciler) Explain(v *crdt.View, s *appspec.Spec) explain.Explanation {
	w := r.WorldOf(v)
	r.mu.Lock()
	timers := r.lastTimers
	r.mu.Unlock()
	return explain.Placement(plan.Input{
		Now: r.cfg.Now(), Self: r.cfg.Self, World: w, VMs: r.vmStatus(), Copies: r.copyStatus(),
		Packs: r.packs.statusOf([]string{s.Pack}), Accepts: r.cfg.Accepts, Refuses: r.cfg.Refuses,
		TakeoverDelay: r.cfg.TakeoverDelay, Hysteresis: r.cfg.Hysteresis, Timers: timers,
	}, s)
}

// Fetch fetches a pack on request, independently of the loop, and keeps it for PackRetention. The peers in
// from are asked first.
func (r *Reconciler) Fetch(ctx context.Context, c cid.Cid, from []peer.ID, progress func(store.Progress)) error {
	return r.packs.fetchNow(ctx, c, from, progress)
}

// Rescan updates the list of complete packs. Call it after changing the store from outside.
func (r *Reconciler) Rescan(ctx context.Context) { r.packs.scanStore(ctx) }

// refreshEvery is how often the loop plans, and updates the node record, when nothing wakes it.
const refreshEvery = 15 * time.Second

// Run reconciles until ctx ends, and then returns nil. The VMs are left alone.
func (r *Reconciler) Run(ctx context.Context) error {
	r.hostKeys.serve()
	defer r.hostKeys.searches.Wait()
	defer r.evictions.running.Wait()
	g, parts := errgroup.WithContext(ctx)
	g.Go(func() error { r.sleeps.Run(parts); return nil })
	g.Go(func() error { return r.packs.run(parts) })
	g.Go(func() error { return r.loop(parts) })
	if err := g.Wait(); err != nil && ctx.Err() == nil {
		return err
	}
	return nil
}

func (r *Reconciler) loop(ctx context.Context) error {
	views := r.cfg.State.Watch(ctx)
	timer := time.NewTimer(refreshEvery)
	defer timer.Stop()
	synced := r.cfg.State.Synced(0)
	var secrets, copied, keepers <-chan struct{}
	if r.cfg.Confidential != nil {
		keepers = r.cfg.Confidential.Keepers.Changed()
	}
	if r.cfg.Vault != nil {
		secrets = r.cfg.Vault.Changed()
	}
	if r.cfg.Copies != nil {
		copied = r.cfg.Copies.Changed()
	}
	refused := false
	for {
		if wakeup.IsClosed(r.cfg.Removed) {
			return r.shutDownAfterRemoval(ctx)
		}
		if refused && !r.cfg.NeverAdmitted() {
			refused, synced = false, r.cfg.State.Synced(r.wokeAt)
		}
		if r.handleSleep() {
			synced = r.cfg.State.Synced(r.wokeAt)
		}
		wait := refreshEvery
		// Use the current view. The last one from Watch may lack this node's newest claims. A slot
		// that it just took over would then look vacant, and its VM would be stopped.
		wake, err := r.reconcileOnce(ctx, r.cfg.View())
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
		r.onlyRefreshes = false
		select {
		case <-ctx.Done():
			return nil
		case _, ok := <-views:
			if !ok {
				return nil
			}
		case <-r.cfg.Removed: // handled at the top of the loop
		case <-synced:
			if refused = r.cfg.NeverAdmitted != nil && r.cfg.NeverAdmitted(); refused {
				synced = nil
				continue
			}
			synced = nil
			if r.cfg.Synchronised != nil {
				r.cfg.Synchronised(r.cfg.View())
			}
			r.setDeciding(true)
		case <-r.cfg.YieldedToTwin:
			r.setDeciding(false)
			r.cfg.VMs.Hold()
			r.wantCopies(nil)
			<-ctx.Done()
			return nil
		case <-r.sleeps.Changed():
		case <-r.cfg.VMs.Changed():
		case <-secrets:
		case <-copied:
		case <-keepers:
		case <-r.cfg.Liveness.Changed():
		case <-r.cfg.Leases.Changed():
		case <-r.kick:
		case <-timer.C:
			r.onlyRefreshes = wait == refreshEvery
		}
	}
}

// shutDownAfterRemoval shuts down all VMs and waits for ctx to end. The network has replaced the
// VMs, or will. Each VM is still listed, so that its disk stays in place.
func (r *Reconciler) shutDownAfterRemoval(ctx context.Context) error {
	r.setDeciding(false)
	r.cfg.VMs.Hold()
	if r.cfg.Unserve != nil {
		r.cfg.Unserve(ctx)
	}
	r.cfg.Leases.Want(nil) // each lease is renewed until its VM has stopped
	r.wantCopies(nil)      // and each running VM keeps its standbys
	var stopped []vmspec.VM
	for _, s := range r.cfg.VMs.List() {
		stopped = append(stopped, vmspec.VM{ID: s.ID, Incarnation: s.Incarnation, Restart: s.Restart})
	}
	if err := errors.Join(r.cfg.VMs.Sync(ctx, stopped), r.syncKeepers(ctx, world.World{}, nil)); err != nil && ctx.Err() == nil {
		return fmt.Errorf("shut down the VMs after this node was removed from the network: %w", err)
	}
	<-ctx.Done()
	return nil
}

// handleSleep reports whether the host or process has slept since the last call. If so, it suspends
// planning until the state is synchronised again, and restarts the slot timers.
func (r *Reconciler) handleSleep() bool {
	woke := r.sleeps.Woke()
	if woke == r.wokeAt {
		return false
	}
	r.log.Warn("this node slept; its VMs keep running, and it changes nothing until it has synchronised")
	r.cfg.VMs.Hold()
	if r.cfg.Woke != nil {
		r.cfg.Woke()
	}
	r.wokeAt, r.timers = woke, r.timers.Awake()
	r.setDeciding(false)
	return true
}

// isAwake reports whether there was no sleep since handleSleep last ran.
func (r *Reconciler) isAwake() bool { return r.sleeps.Woke() == r.wokeAt }

func (r *Reconciler) setDeciding(deciding bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.deciding != deciding {
		r.since = r.cfg.Now()
		if deciding && r.cfg.CutOff != nil && r.cfg.CutOff() {
			r.log.Warn("no other node of the network has answered; this node acts on its local state")
		} else {
			r.log.Info("state", "synchronised", deciding)
		}
	}
	r.deciding = deciding
}

// Deciding reports whether the node acts on its state: it has synchronised since it started or last
// slept.
func (r *Reconciler) Deciding() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.deciding
}

// Undecided returns how long the node has been waiting to synchronise, or 0 if it is deciding.
func (r *Reconciler) Undecided() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.deciding {
		return 0
	}
	return max(r.cfg.Now()-r.since, 1)
}

// reconcileOnce plans once and carries the plan out. It returns when to plan again, or 0. Until the
// state is synchronised, it only publishes the node record and stops replicas that have lost their
// voters. If the host sleeps during a step, the step ends there.
func (r *Reconciler) reconcileOnce(ctx context.Context, view *crdt.View) (time.Duration, error) {
	w := r.WorldOf(view)
	r.mu.Lock()
	r.world = w
	r.mu.Unlock()
	if r.cfg.Confidential != nil { // guests need their keys also while the node decides nothing
		r.cfg.Confidential.Relay.Kick()
	}
	r.homes.observe(w)
	ranked := w
	ranked.IndexFor = r.cfg.Self
	ranked.Ranks = &r.ranks // only this loop uses the cache
	ranked = ranked.WithIndex(r.indexed)
	r.indexed = ranked
	// A failure to publish must not keep the node from managing its VMs.
	nodeErr := r.publishNode(ctx, ranked.Used(r.cfg.Self))
	r.cfg.Liveness.SetInterest(world.Interest(ranked, r.cfg.Self))
	if !r.Deciding() {
		return 0, errors.Join(nodeErr, r.stopIsolatedVMs(ctx, w))
	}
	secrets := r.wantSecrets(view, w)
	r.mu.Lock()
	leaving := r.leaving
	r.mu.Unlock()
	keepers := r.cfg.Confidential.keeperStatuses()
	out := plan.Plan(plan.Input{
		Now: r.cfg.Now(), Self: r.cfg.Self, World: ranked, VMs: r.publicVMStatus(),
		Packs: r.packs.statusOf(relevantPacks(w, r.cfg.Self)), Accepts: r.cfg.Accepts, Refuses: r.cfg.Refuses, Secrets: secrets,
		TakeoverDelay: r.cfg.TakeoverDelay, Hysteresis: r.cfg.Hysteresis, Timers: r.timers, Sheds: r.cfg.MemoryShortage().Sheds,
		Leases: r.cfg.Leases.Status(), MayStartBeside: r.cfg.StartsBeside, Copies: r.copyStatus(), Leaving: leaving != nil, KeyKeepers: len(keepers),
	})
	if !r.isAwake() {
		return 0, nodeErr
	}
	r.timers = out.Timers
	served := out.Standby
	for _, c := range out.Claims {
		served = append(served, c.Instance)
	}
	slices.Sort(served)
	if !slices.Equal(r.served, served) || !slices.Equal(r.spare, out.Spare) {
		r.served, r.spare = served, out.Spare
		r.wantSecrets(view, w)
	}
	r.mu.Lock()
	r.lastTimers = out.Timers
	if leaving != nil {
		leaving.planned, leaving.moving = true, out.Moving
	}
	r.mu.Unlock()
	for _, k := range keepers {
		out.Keep = append(out.Keep, k.Pack)
	}
	r.packs.setWanted(out.Fetch, out.Keep, w, len(out.Timers.Stray) == 0)
	r.addressClaims(view, w, out.Claims)
	r.addSyncPromises(out.Claims)
	// Publish a claim before its VM starts, so that other nodes know of it. If that fails, no new
	// VM starts, but existing VMs are still run, stopped and removed.
	claimErr := r.cfg.State.SetClaims(ctx, slices.Concat(out.Claims, out.Parts))
	if !r.isAwake() {
		return 0, errors.Join(nodeErr, claimErr)
	}
	if claimErr != nil {
		claimErr = fmt.Errorf("publish claims: %w", claimErr)
		out.VMs, out.Copies = r.existingVMs(out.VMs), withoutFounding(out.Copies)
	} else {
		version := r.cfg.View().Version()
		r.mu.Lock()
		if !r.hasPublished {
			r.hasPublished, r.publishedIn = true, version
		}
		r.mu.Unlock()
		r.reportDecisions(out.Decisions)
	}
	r.cfg.Leases.Want(out.Leases) // voters must know the claims
	r.wantCopies(out.Copies)
	r.hostKeys.update(ctx, w, standbySlots(w, out))
	r.prepareSpares(ctx, w, out.Spare)
	r.updateEvictions(ctx, w)
	return out.Wake, errors.Join(nodeErr, claimErr, r.syncVMs(ctx, w, out.VMs), r.syncKeepers(ctx, w, out.KeyDuties))
}

// wantSecrets asks the vault for the secrets of the instances that this node claims or stands by
// for. It returns a reason for each instance whose secrets or variables are not all here.
func (r *Reconciler) wantSecrets(view *crdt.View, w world.World) map[string]string {
	own := lists.Map(w.Own(r.cfg.Self), func(c crdt.Claim) string { return c.Instance })
	own = append(own, r.served...)
	slices.Sort(own)
	own = slices.Compact(own)
	out := map[string]string{}
	for i := range w.Instances {
		if id := w.Instances[i].ID; !w.Instances[i].IsConfidential() && hasGuestSecrets(view.Secrets(id)) {
			out[id] = crdt.AwaitsSecrets
			if _, ours := slices.BinarySearch(own, id); ours && r.cfg.Vault != nil {
				delete(out, id)
			}
		}
	}
	if r.cfg.Vault != nil {
		maps.Copy(out, r.cfg.Vault.Want(view, w, own))
	}
	if r.cfg.Variables != nil {
		for id, reason := range r.cfg.Variables.Want(w, slices.Sorted(slices.Values(slices.Concat(own, r.spare)))) {
			if !strings.HasPrefix(out[id], crdt.AwaitsSecrets+":") {
				out[id] = reason
			}
		}
	}
	return out
}

// stopIsolatedVMs stops the replicas that may not run because most of their voters do not answer.
func (r *Reconciler) stopIsolatedVMs(ctx context.Context, w world.World) error {
	want := plan.Isolated(w, r.cfg.Self, r.vmStatus())
	r.mu.Lock()
	defined := !slices.ContainsFunc(want, func(v plan.VM) bool { _, ok := r.applied[v.ID]; return !ok })
	r.mu.Unlock()
	if len(want) == 0 {
		return nil
	}
	if !defined {
		return errors.New("cannot stop replicas that lost their voters: some VMs have no definition until the state is synchronised")
	}
	return r.syncVMs(ctx, w, want)
}

func (r *Reconciler) existingVMs(vms []plan.VM) []plan.VM {
	here := map[string]bool{}
	for _, s := range r.cfg.VMs.List() {
		here[s.ID] = true
	}
	return slices.DeleteFunc(vms, func(v plan.VM) bool { return !here[v.ID] })
}

func relevantPacks(w world.World, self stmt.Key) []string {
	var out []string
	for i := range w.Instances {
		out = append(out, w.Instances[i].Pack)
		if f := &w.Instances[i].Fallback; f.From != 0 {
			out = append(out, f.Pack)
		}
	}
	for _, c := range w.Own(self) {
		out = append(out, c.Pack)
	}
	slices.Sort(out)
	return slices.Compact(out)
}
