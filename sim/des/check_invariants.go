package des

import (
	"fmt"
	"time"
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
	FencedOnce    Invariant = "fenced-runs-once"          // a fenced instance never runs twice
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
