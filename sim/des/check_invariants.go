package des

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
)

// Invariant names a property that must hold.
type Invariant string

// The invariants that this package checks, at every event or when a caller asks.
const (
	Engine        Invariant = "engine"                    // the simulation itself is sound
	PlanPure      Invariant = "plan-is-a-function"        // equal inputs give equal plans, and Wake is in the future
	PromisesFit   Invariant = "promises-fit"              // no node reserves more than it has
	OneReplica    Invariant = "one-replica-a-node"        // two replicas of an instance never share a node
	OneKeeper     Invariant = "one-keeper-by-equal-views" // nodes with equal views agree on a slot's holder
	LeasedOnce    Invariant = "fenced-runs-once"          // a leased instance never runs twice
	Believed      Invariant = "honest-is-believed"        // no node refuses an honest statement
	Refused       Invariant = "damaged-is-refused"        // all nodes refuse damaged and forged statements
	Resynced      Invariant = "asks-after-sleep"          // a node that slept synchronises before it plans
	SameStatement Invariant = "state-is-its-statements"   // a state equals the merge of its statements
	ViewsEqual    Invariant = "views-equal"               // equal states give equal views
	UnknownKept   Invariant = "unknown-kept"              // all nodes keep the fields of newer versions
	PackBeforeRun Invariant = "pack-before-run"           // a VM boots only from a pack that reached its node
	Connected     Invariant = "connected-graph"           // without a split, the running nodes form one graph
	FetchedOnce   Invariant = "fetched-once"              // no byte of a pack is fetched twice
	AckedKept     Invariant = "acknowledged-kept"         // no acknowledged statement is lost
	WritesKept    Invariant = "confirmed-writes-kept"     // no holder starts without a confirmed write
	OneWriter     Invariant = "one-writer"                // no former holder confirms a write that its successor lacks
)

// Broken is a violation of an invariant.
type Broken struct {
	Of   Invariant     `json:"invariant"`
	At   time.Duration `json:"at"` // virtual time, nanoseconds
	What string        `json:"what"`
}

func (b Broken) String() string { return fmt.Sprintf("%v: %s: %s", b.At, b.Of, b.What) }

// maxBroken is how many violations a run keeps. The first ones matter most.
const maxBroken = 100

func (s *Sim) reportBroken(of Invariant, format string, args ...any) {
	if len(s.Bad) < maxBroken {
		s.Bad = append(s.Bad, Broken{of, s.now, fmt.Sprintf(format, args...)})
	}
}

// engineError reports that the simulation itself is not sound.
func (s *Sim) engineError(format string, args ...any) { s.reportBroken(Engine, format, args...) }

// Executing returns the nodes on which a replica's VM executes at this moment, including
// unreachable ones.
func (s *Sim) Executing(slot plan.Slot) []int {
	id := appspec.VMID(slot.Instance, slot.Slot)
	var out []int
	for i, n := range s.nodes {
		if v := n.vms[id]; v != nil && n.isExecuting(v) {
			out = append(out, i)
		}
	}
	return out
}

func (s *Sim) indexContracts() {
	s.hasContracts, s.leased = false, nil
	for _, o := range s.owners {
		for _, spec := range o.author.Instances() {
			s.hasContracts = s.hasContracts || len(spec.Voters) > 0
			if spec.Partition == appspec.PartitionFence {
				s.leased = append(s.leased, spec.ID)
			}
		}
	}
}

// checkLeases checks, after every event, that no leased instance has two executing VMs.
func (s *Sim) checkLeases() {
	for _, id := range s.leased {
		on := s.Executing(plan.Slot{Instance: id})
		if len(on) < 2 {
			delete(s.checks.doubled, id)
			continue
		}
		if !s.checks.doubled[id] {
			s.checks.doubled[id] = true
			s.reportBroken(LeasedOnce, "leased instance %.8s runs on %v at once", id, on)
		}
	}
}

// reconnectTime is how long a node may take to reconnect after a restart or a cut. Old connections
// end after idleAfter, and dials are up to 1.5 × maxRedial apart.
const reconnectTime = 90 * time.Second

// CheckConnected checks that the connections of the running nodes form one graph, so that gossip
// reaches them all. It skips nodes that started recently, and does nothing during or soon after a
// split.
func (s *Sim) CheckConnected() {
	if s.net.isSplit() || s.now-s.healedAt < reconnectTime {
		return
	}
	left := make([]int32, 0, len(s.nodes)) // nodes to visit
	seen := make([]bool, len(s.nodes))
	for _, n := range s.nodes {
		if s.shouldBeConnected(n) {
			left, seen[n.i] = append(left, n.i), true
			break
		}
	}
	for len(left) > 0 {
		at := left[len(left)-1]
		left = left[:len(left)-1]
		for k := range s.routers.Degree(at) {
			if o := s.routers.Peer(at, k); !seen[o] && s.nodes[o].isUp {
				seen[o] = true
				left = append(left, o)
			}
		}
	}
	for _, n := range s.nodes {
		if !seen[n.i] && s.shouldBeConnected(n) {
			s.reportBroken(Connected, "%v has been up for %v and has %d connections, but none leads to the rest of the swarm",
				n, s.now-n.startedAt, s.routers.Degree(n.i))
			return
		}
	}
}

// shouldBeConnected reports whether n has been running for long enough to be connected.
func (s *Sim) shouldBeConnected(n *node) bool {
	return n.isUp && !s.clogs.isClogged(n.i) && s.now-max(n.startedAt, n.awakeAt, n.resumesAt) > reconnectTime
}
