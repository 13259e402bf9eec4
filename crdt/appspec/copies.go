package appspec

import (
	"github.com/formthefog/formation/crdt/stmt"
)

// The values of Spec.Replicate. They say what a guest's flush waits for.
const (
	ReplicateSync   = "sync"   // one standby, if there is any in step
	ReplicateStrict = "strict" // one standby, even if there is none
	ReplicateAsync  = "async"  // nothing, while a standby lags by only a few seconds
	ReplicateOff    = "off"    // no copies, by the owner's choice
)

// The limits and the default of Spec.Copies.
const (
	MinCopies     = 2
	DefaultCopies = 3
	MaxCopies     = 5
)

// MaxMoveID is the most bytes of Move.ID.
const MaxMoveID = 32

// Move is the owner's order to move a replica to another node, once.
type Move struct {
	// ID is a DNS label that differs from that of the slot's previous move. See Claim.Move.
	ID string   `cbor:"id"`
	To stmt.Key `cbor:"to,omitzero"` // zero: any other node
}

// Takeover is the owner's order that Node takes a replica over without a majority of its voters.
type Takeover struct {
	Node stmt.Key `cbor:"node"`
	// Era is higher than that of every earlier order for the slot, and than the era of After.
	Era uint16 `cbor:"era"`
	// After is the newest Copy.Epoch that the owner knew of. A later epoch cancels the order.
	After uint64 `cbor:"after"`
	// AcceptLoss allows a copy that may lack confirmed writes.
	AcceptLoss bool `cbor:"loss,omitempty"`

	// Restore and Floor are set if no node that answers has the replica's data. Node is then the owner's key,
	// which no node has. While the spec names the restore with this ID, any host may claim the slot, and waits
	// for that data. Its claim has at least the generation Floor, and so outranks the nodes that return.
	Restore string `cbor:"restore,omitempty"`
	Floor   uint64 `cbor:"floor,omitempty"`
}

// HasCopies reports whether the owner wants standbys to keep copies of the replicas' disks.
func (s *Spec) HasCopies() bool { return s.Replicate != "" && s.Replicate != ReplicateOff }

// WantedCopies returns how many nodes should have a replica's disks, including its own node.
func (s *Spec) WantedCopies() int {
	switch {
	case !s.HasCopies():
		return 1
	case s.Copies == 0:
		return DefaultCopies
	}
	return s.Copies
}

func isValidReplicate(s string) bool {
	return s == "" || s == ReplicateSync || s == ReplicateStrict || s == ReplicateAsync || s == ReplicateOff
}

func isValidCopies(n int) bool { return n == 0 || n >= MinCopies && n <= MaxCopies }

func (m Move) isValid() bool { return stmt.IsLabel(m.ID) && len(m.ID) <= MaxMoveID }

func (t Takeover) isValid() bool { return !t.Node.IsZero() && t.Era > 0 }
