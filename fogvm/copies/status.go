package copies

import (
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
)

// Status describes this node's part in one replica's data.
type Status struct {
	Owner  string
	Record rules.Record // the newest that this node knows
	// Holds is true if this node is the holder, and may run the VM.
	Holds bool
	// Safe is true if any takeover would find what the holder's disks had at the VM's last start or stop.
	Safe bool
	// Released is true if the node of Want.HandTo may take over now.
	Released bool
	// Move tells how a Want.MoveTo has ended. MovesLive is false if the node has no Config.VMs.
	Move      Move
	MovesLive bool
	// HasCopy is true if this node has or receives a copy, Whole if that copy is usable, and Listed if
	// Record also names it.
	HasCopy, Whole, Listed bool
	// InStepAt is when this node, as a standby, last had its holder's writes.
	InStepAt time.Time

	// Waits tells why Want.Hold is not achieved, or why a holder cannot change its record. Missing are
	// the nodes that must answer. NeedsOwner is true if only an override can help as long as they do not.
	Waits      string
	Missing    []stmt.Key
	NeedsOwner bool

	Peers []Peer // of a holder, by node
}

// Peer is a standby, or a node that is to become one.
type Peer struct {
	Node        stmt.Key
	State       PeerState
	BehindBytes uint64
	InStepAt    time.Time // zero: never, as far as this holder knows
	Problem     string
	// LacksCheckpoints is true until the peer has got the holder's checkpoints. Except for Want.Target,
	// a new checkpoint shows only after a moment.
	LacksCheckpoints bool

	sentStamp string // of the checkpoints that it has got
}

// PeerState is how far a Peer's copy is.
type PeerState string

// The states of a Peer.
const (
	InStep     PeerState = "in-step"     // the record lists it
	CatchingUp PeerState = "catching-up" // it receives what it lacks
	Behind     PeerState = "behind"      // it receives nothing
	Lost       PeerState = "lost"        // its node is dead
)
