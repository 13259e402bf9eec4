// Package gate is the only process of a confidential guest that talks to the host.
//
//	host ── virtio port ── gate ── socket for root ── agent ── programs
//
// The gate proves the guest's launch, waits for the instance's key, and opens the layers and disks. It then
// configures the ordinary agent from the statements that it has verified, and serves the owner's streams.
//
// Guarantees:
//   - The host can ask only for what guestwire.GateHandler lists.
//   - A status for the host contains no text of the app or of the agent. Nor does one for the owner of a locked release.
//   - A failed boot ends the VM. No program of the pack runs before the packet filter is in place.
//
// Not guaranteed: protection from root in the guest, who can read the gate's memory. The host can also stop
// the guest, withhold statements, and set its clock forward.
package gate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/guestconfig"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// machine is the VM around a gate. The host reads the errors of the first four methods, which the gate calls
// in this order before any program runs.
type machine interface {
	// loadDrivers prepares a replica's devices while it waits for its key.
	loadDrivers()
	// openLayers maps the layers, and installs the packet filter.
	openLayers(u *custody.Unlocked, cfg guestwire.Config) error
	// openDisks is called again after custody.ErrOlderDisk.
	openDisks(u *custody.Unlocked, hasVolumes bool) error
	// startAgent lets process 1 enter the root file system.
	startAgent(init string) error

	// flushDisks writes all data of the open disks, and marks them.
	flushDisks() error
	// markDisks is cheaper than flushDisks, because it leaves the data that no program has synced.
	markDisks() error
	// logFile is a path on the root disk.
	logFile() string
	dialPort(ctx context.Context, port int) (*net.TCPConn, error)
	setClock(time.Time) error
}

// gate implements guestwire.GateHandler.
type gate struct {
	machine  machine
	custody  *custody.Guest
	log      *slog.Logger
	statuses chan guestwire.Status // unbuffered; see announce
	refresh  chan struct{}         // unbuffered; sendStatuses drops the status that it has in hand
	end      chan guestwire.Power  // the gate itself must end the VM
	copying  sync.Mutex            // held while an agent's output is copied
	// lastMarksTime is how long an ending guest waits for a host that does not ask for its marks.
	lastMarksTime time.Duration

	mu        sync.Mutex
	changed   chan struct{}     // closed and replaced by update
	replica   *replica          // nil until the guest has its key
	own       *guestwire.Status // the gate's own status, which replaces the agent's
	detail    string            // replaces the reason of own for the owner
	reported  guestwire.Status  // by the agent
	silence   int               // heartbeats since then
	agent     *guestwire.Conn   // nil unless a configured agent is connected
	hasInit   bool              // process 1 has its order, so only an agent may end the VM
	isFinal   bool              // own does not change any more
	power     *guestwire.Power  // the host's request
	locations *[]guestwire.Location
	home      stmt.Key
	homeAt    string
	complete  []guestwire.Secret // see readSecrets
	sentMarks [][]byte           // in the last reply to the host
}

// replica is what a guest with its key runs. It never changes.
type replica struct {
	*custody.Unlocked
	config guestwire.Config
}

func newGate(m machine, c *custody.Guest, log *slog.Logger) *gate {
	return &gate{
		machine: m, custody: c, log: log, changed: make(chan struct{}), lastMarksTime: 5 * time.Second,
		statuses: make(chan guestwire.Status), refresh: make(chan struct{}), end: make(chan guestwire.Power, 1),
		own: &guestwire.Status{Phase: guestwire.PhaseStarting, Why: codes.Why{Code: codes.AwaitsKey}, Reason: "waits for its key"},
	}
}

// update calls change under the lock, and wakes all who wait.
func (g *gate) update(change func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change()
	close(g.changed)
	g.changed = make(chan struct{})
}

// nextChange is closed at the next update.
func (g *gate) nextChange() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.changed
}

// await calls done, without the lock, after each update until it returns true. It returns false if ctx ends first.
func (g *gate) await(ctx context.Context, done func() bool) bool {
	for {
		changed := g.nextChange()
		if done() {
			return true
		}
		if !wakeup.Wait(ctx, changed) {
			return false
		}
	}
}

// run serves the host, and boots the guest. It returns if the caller must end the VM. Once an agent runs,
// process 1 does that instead.
func (g *gate) run(ctx context.Context, port io.ReadWriteCloser, info guestwire.Info) guestwire.Power {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		if err := guestwire.ServeGate(ctx, port, info, g.statuses, g); err != nil {
			g.log.Error("lost the connection to the host", "err", err)
			g.Power(guestwire.Power{})
		}
	}()
	go g.sendStatuses(ctx)
	go func() {
		if err := panics.Contained(panics.Guest, func() error { return g.boot(ctx) })(); err != nil && ctx.Err() == nil {
			g.setFinal(guestwire.Status{
				Phase: guestwire.PhaseFailed, Why: codes.Why{Code: codes.BootFailed}, Reason: guestwire.ClipReason("the confidential guest could not boot: " + err.Error()),
			})
			g.requestEnd(guestwire.Power{})
		}
	}()
	select {
	case p := <-g.end:
		g.finish(ctx)
		return p
	case <-ctx.Done():
		return guestwire.Power{}
	}
}

func (g *gate) requestEnd(p guestwire.Power) {
	wakeup.TryPut(g.end, p) // unless a request is already pending
}

const markInterval = 5 * time.Second

// boot returns nil for a key keeper, and otherwise runs until the boot fails or ctx ends.
func (g *gate) boot(ctx context.Context) error {
	u, err := g.awaitKey(ctx)
	if u == nil {
		return err
	}
	r := &replica{u, guestconfig.Of(&u.Spec, u.Pack, u.Launch.Slot)}
	if err := guestconfig.OpenVariables(&r.config, u.OpenVariable); err != nil {
		return err
	}
	g.update(func() { g.replica = r })
	g.setOwn(&guestwire.Status{Phase: guestwire.PhaseStarting}, "")
	g.SetTime(time.Now())
	if err := g.machine.openLayers(u, r.config); err != nil {
		return err
	}
	if err := g.awaitDisks(ctx, r); err != nil {
		return err
	}
	if !g.await(ctx, g.checkSecrets) {
		return ctx.Err()
	}
	g.setOwn(&guestwire.Status{Phase: guestwire.PhaseStarting}, "")
	isEnding := false
	g.update(func() { isEnding, g.hasInit = g.power != nil, g.power == nil })
	if isEnding {
		return nil
	}
	if err := g.machine.startAgent(r.config.Init); err != nil {
		return err
	}
	for warned := false; wakeup.Sleep(ctx, markInterval); {
		err := g.machine.markDisks()
		if err != nil && !warned {
			g.log.Warn("cannot mark the disks", "err", err)
		}
		warned = err != nil
	}
	return nil
}

// awaitKey returns nil for a key keeper, which has nothing to boot.
func (g *gate) awaitKey(ctx context.Context) (u *custody.Unlocked, err error) {
	loadDrivers := sync.OnceFunc(g.machine.loadDrivers)
	isKeeper := false
	g.await(ctx, func() bool {
		if u, err = g.custody.Unlocked(); err == nil && g.custody.View() != nil {
			evidence, _, _ := g.custody.Evidence()
			if isKeeper = evidence.Launch.IsKeeper(); !isKeeper {
				loadDrivers()
			}
		}
		return u != nil || err != nil || isKeeper
	})
	if isKeeper {
		g.setOwn(&guestwire.Status{Phase: guestwire.PhaseReady}, "")
	}
	return u, err
}

// awaitDisks waits while the guest refuses an older disk, because the owner may still allow it.
func (g *gate) awaitDisks(ctx context.Context, r *replica) (err error) {
	hasVolumes := len(guestconfig.Pack(&r.Spec, r.Pack).Run.Volumes) > 0
	var tried *crdt.View
	done := g.await(ctx, func() bool {
		view := g.custody.View()
		if tried != nil && view.Version() == tried.Version() {
			return false
		}
		tried, err = view, g.machine.openDisks(r.Unlocked, hasVolumes)
		if errors.Is(err, custody.ErrForeignDisk) {
			err = fmt.Errorf("%w; restore a checkpoint or a backup", err)
		}
		if !errors.Is(err, custody.ErrOlderDisk) {
			return true
		}
		reason := fmt.Sprintf("%v; if that is intended: form secret sync %s --accept-disk", err, r.Spec.Name)
		g.setOwn(&guestwire.Status{Phase: guestwire.PhaseStarting, Why: codes.Why{Code: codes.OlderDisk}, Reason: guestwire.ClipReason(reason)}, "")
		return false
	})
	if !done {
		return ctx.Err()
	}
	return err
}

// checkSecrets reports whether the app can have all its secrets, and otherwise says why it waits.
func (g *gate) checkSecrets() bool {
	_, err := g.readSecrets()
	if err != nil {
		const text = "waits for its secrets"
		g.setOwn(&guestwire.Status{Phase: guestwire.PhaseStarting, Why: codes.Why{Code: codes.AwaitsSecrets}, Reason: text}, text+": "+err.Error())
	}
	return err == nil
}

// readSecrets returns the current secrets, or with an error the last ones that were complete.
func (g *gate) readSecrets() ([]guestwire.Secret, error) {
	all, err := g.custody.Secrets()
	var secrets []guestwire.Secret
	for _, s := range all {
		secrets = append(secrets, guestwire.Secret{Name: s.Name, Value: s.Frame.Value(), Env: s.Env})
	}
	if err == nil {
		_, err = guestwire.BundledVariables(secrets) // its parts arrive one by one
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if err == nil {
		g.complete = secrets
	}
	return g.complete, err
}

// finish is the gate's last work before the VM ends.
func (g *gate) finish(ctx context.Context) {
	const lastOutputTime, lastStatusTime = 2 * time.Second, 10 * time.Second
	copied, done := context.WithTimeout(ctx, lastOutputTime)
	go func() {
		g.copying.Lock()
		defer g.copying.Unlock()
		done()
	}()
	<-copied.Done()
	if err := g.machine.flushDisks(); err != nil {
		g.log.Warn("cannot flush the disks", "err", err)
	}
	last := g.statusForHost()
	last.Phase, last.Why, last.Reason = guestwire.PhaseStopping, codes.Why{}, ""
	g.setFinal(last)
	g.awaitMarksSent(ctx)
	ctx, cancel := context.WithTimeout(ctx, lastStatusTime)
	defer cancel()
	g.announce(ctx)
}

// awaitMarksSent waits until the host has asked for the latest marks. Without them, the next guest would accept
// a disk that lacks the last writes.
func (g *gate) awaitMarksSent(ctx context.Context) {
	latest := g.custody.Handle(custody.Call{}).State.Marks
	ctx, cancel := context.WithTimeout(ctx, g.lastMarksTime)
	defer cancel()
	g.await(ctx, func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return slices.EqualFunc(g.sentMarks, latest, bytes.Equal)
	})
}
