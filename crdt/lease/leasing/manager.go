// Package leasing joins the leases of package lease to one node: to its View, its plan and its VMs. It is pure.
package leasing

import (
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/stmt"
)

// Manager acquires and renews the leases of one node. It requests the leases in Output, tells each
// VM's shim until when the VM may run, and releases a lease once its VM is certain not to run. It
// has state but no clock or I/O, and is not safe for concurrent use.
type Manager struct {
	// Run identifies this host to voters; see lease.Request. Set it before the first Step.
	Run uint64
	// Show returns a voter's name for people. If it is nil, statuses name no voters.
	Show func(voter stmt.Key) string

	times        lease.Times
	self         stmt.Key
	want         map[string]Lease
	held         map[string]*heldLease // by instance
	pastFailures uint64                // failed renewals of leases that have ended
}

type heldLease struct {
	vm         string // ID
	holder     *lease.Holder
	extending  int // extensions on their way to the shim
	lastStatus Status
}

// VM is what a Manager needs to know about a VM on its host.
type VM struct {
	// IsLeased is true if the VM runs only until HeldUntil, the last deadline that its shim received.
	IsLeased  bool
	HeldUntil time.Duration
	// Stopped is true if the VM does not run, and will not start without a request.
	Stopped bool
	// Lost is true if the VM has no shim. It may still run unseen until HeldUntil.
	Lost bool
}

// Extension tells the shim of a VM until when the VM may run.
type Extension struct {
	Instance, VM string
	Until        time.Duration
}

// Step is what to do now. Lists have a fixed order.
type Step struct {
	Asks    []lease.Ask
	Tell    []Extension // call Told for each
	Changed bool        // the result of Status changed
}

// NewManager returns a Manager without leases.
func NewManager(t lease.Times, self stmt.Key) *Manager {
	return &Manager{times: t, self: self, want: map[string]Lease{}, held: map[string]*heldLease{}}
}

// Want replaces the set of leases to request and renew. A lease that is no longer wanted is renewed
// until its VM has stopped, and then released.
func (t *Manager) Want(leases []Lease) {
	clear(t.want)
	for _, w := range leases {
		t.want[w.Instance] = w
	}
}

// Idle reports whether Step has nothing to do.
func (t *Manager) Idle() bool { return len(t.want) == 0 && len(t.held) == 0 }

// Status returns the state of the requested leases, by instance.
func (t *Manager) Status(now time.Duration) map[string]Status {
	out := make(map[string]Status, len(t.held))
	for id, h := range t.held {
		out[id] = t.leaseStatus(h, now)
	}
	return out
}

// Failed counts the renewals that did not find a majority.
func (t *Manager) Failed() uint64 {
	n := t.pastFailures
	for _, h := range t.held { // any order: a sum
		n += h.holder.Failed()
	}
	return n
}

func (t *Manager) leaseStatus(h *heldLease, now time.Duration) Status {
	why := h.holder.Explain(now, t.Show)
	return Status{Held: why == "", Outdated: why != "" && h.holder.Outdated(), Reason: why}
}

// Step starts and ends leases as wanted, and returns the requests and extensions that are due. vms
// are the VMs of this host by ID, and nonce returns a random number. Call Step four times a second,
// and after each Want.
func (t *Manager) Step(now time.Duration, vms map[string]VM, nonce func() uint64) Step {
	var out Step
	for _, id := range slices.Sorted(maps.Keys(t.want)) {
		out.Changed = t.startLease(t.want[id], vms, nonce) || out.Changed
	}
	for _, id := range slices.Sorted(maps.Keys(t.held)) {
		h := t.held[id]
		vm, exists := vms[h.vm]
		if _, wanted := t.want[id]; !wanted && h.canEnd(vm, exists) {
			if !vm.Lost {
				out.Asks = append(out.Asks, h.holder.Release()...)
			}
			t.pastFailures += h.holder.Failed()
			delete(t.held, id)
			out.Changed = true
			continue
		}
		out.Asks = append(out.Asks, h.holder.Tick(now)...)
		if until := h.holder.Until(); h.extending == 0 && exists && vm.IsLeased && vm.HeldUntil < until {
			h.extending++
			out.Tell = append(out.Tell, Extension{Instance: id, VM: h.vm, Until: until})
		}
		if s := t.leaseStatus(h, now); s != h.lastStatus {
			h.lastStatus, out.Changed = s, true
		}
	}
	return out
}

// startLease starts to request a lease, or starts again if its voters or term changed. It reports
// whether it did.
func (t *Manager) startLease(w Lease, vms map[string]VM, nonce func() uint64) bool {
	id, set := appspec.VMID(w.Instance, w.Slot), lease.SetOf(w.Term, w.Voters)
	until, extending := vms[id].HeldUntil, 0
	if h := t.held[w.Instance]; h != nil {
		if h.holder.Set() == set {
			return false
		}
		until, extending = max(until, h.holder.Until()), h.extending
		t.pastFailures += h.holder.Failed()
	}
	base := lease.Request{Instance: w.Instance, Set: set, Term: w.Term, Holder: t.self, Run: t.Run}
	t.held[w.Instance] = &heldLease{vm: id, holder: lease.NewHolder(t.times, base, w.Voters, nonce(), until), extending: extending}
	return true
}

// canEnd reports whether an unwanted lease can end: its VM is certain not to run, and no extension
// is on its way to the shim.
func (h *heldLease) canEnd(vm VM, exists bool) bool {
	return h.extending == 0 && (!exists || vm.Stopped || vm.Lost)
}

// Answer processes a voter's answer to a request. news is true if the lease was extended; call Step
// then.
func (t *Manager) Answer(now time.Duration, to lease.Ask, a lease.Answer) (asks []lease.Ask, news bool) {
	h := t.held[to.Instance]
	if h == nil || to.Release || h.holder.Set() != to.Set {
		return nil, false
	}
	before := h.holder.Until()
	asks = h.holder.Answer(now, to.To, to.Nonce, a)
	return asks, h.holder.Until() != before
}

// Told records that an Extension has reached the VM's shim, or has failed to.
func (t *Manager) Told(e Extension) {
	if h := t.held[e.Instance]; h != nil {
		h.extending = max(h.extending-1, 0)
	}
}

// Lease is the right to run the one active replica of a leased instance. A majority of the
// instance's voters grants it.
type Lease struct {
	Instance string
	Slot     int
	Term     uint64
	Voters   []stmt.Key
}

// Status is the state of a lease that this node has requested.
type Status struct {
	Held   bool
	Reason string // why it is not held
	// Outdated is true if voters refuse the lease because they know a later claim on the slot,
	// although no node holds the lease under that claim.
	Outdated bool
}
