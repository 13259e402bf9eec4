package appspec

import (
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// Vouch is a key's statement that a node may run the instances that name this key as a host. It counts
// until its author withdraws it: an expiry would stop apps because somebody was on holiday.
type Vouch struct {
	Node stmt.Key `cbor:"node"`
	// CPUs and Memory are the most that count of what the node offers. Zero means no limit.
	CPUs   int    `cbor:"cpus,omitempty"`
	Memory uint64 `cbor:"mem,omitempty"`
	// Region and Domain, the failure domain, replace what the node says, even if they are empty.
	Region string `cbor:"region,omitempty"`
	Domain string `cbor:"domain,omitempty"`

	// Withdrawn ends the vouch. Had then lists, ascending, the instances whose data the node had at that
	// time. Their replicas do not start empty on another node; see View.Stranded.
	Withdrawn bool    `cbor:"gone,omitempty"`
	Had       []DocID `cbor:"had,omitempty"`

	// Seq orders the vouches of one key for one node. It is in the envelope.
	Seq uint64 `cbor:"-"`
}

// Vouches are all vouches of one key. A View never modifies them.
type Vouches struct {
	By   stmt.Key
	List []Vouch // sorted by node
	Sum  stmt.ID // differs whenever List does
}

// For returns the vouch for a node, which may be withdrawn.
func (l Vouches) For(node stmt.Key) (Vouch, bool) {
	i, ok := slices.BinarySearchFunc(l.List, node, func(v Vouch, k stmt.Key) int { return v.Node.Compare(k) })
	if !ok {
		return Vouch{}, false
	}
	return l.List[i], true
}
