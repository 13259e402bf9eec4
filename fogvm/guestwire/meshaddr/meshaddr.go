// Package meshaddr assigns mesh addresses to the parties of one owner. It is a pure function of
// signed statements, so guests, devices and nodes agree without trusting each other.
//
// Guarantees:
//   - A slot keeps its addresses on every node. They derive from the instance, the slot and the
//     slot's home, which is the first node that ran it.
//   - One party holds each address. Of two claims on a slot, the ready replica holds the slot's
//     addresses, and the other replica has addresses of its own.
//   - No claim yields the IPv6 address of another slot. A node cannot invent a home in order to
//     get another party's IPv4 address.
//
// Not guaranteed: that an open connection survives when the slot's addresses change their holder.
package meshaddr

import (
	"cmp"
	"math"
	"net/netip"
	"slices"

	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/wg"
)

// Members tells which nodes the network has admitted. *crdt.View implements it.
type Members interface {
	Rank(key stmt.Key) uint64
	IsMember(key stmt.Key, role stmt.Role) bool
	Revoked(key stmt.Key) bool
}

// Pair is an IPv4 and an IPv6 address. A zero Addr means none.
type Pair struct{ V4, V6 netip.Addr }

// List returns the addresses that are set, IPv6 first.
func (p Pair) List() []netip.Addr {
	return slices.DeleteFunc([]netip.Addr{p.V6, p.V4}, func(a netip.Addr) bool { return !a.IsValid() })
}

func (p Pair) or(other Pair) Pair { return Pair{cmp.Or(p.V4, other.V4), cmp.Or(p.V6, other.V6)} }

// Addresses are those of one party. A device or node counts as the only claim on its own slot.
type Addresses struct {
	Slot  Pair // they stay when the replica moves
	Holds bool // packets for Slot go to this party
	Own   Pair // they reach this party whether it holds Slot or not; none for a device or a node
	Node  Pair // derived from the party's node
	// Beside derive from the key of a VM that starts beside the replica's VM. They are its only
	// addresses until it replaces that VM, and stay afterwards for its open connections.
	Beside Pair
	Named  Pair // the answer for the party's DNS name
}

// Main returns the addresses at which to reach exactly this party.
func (a Addresses) Main() Pair {
	if a.Holds {
		return a.Slot.or(a.Node)
	}
	return a.Own
}

// Routed returns all addresses that lead to this party.
func (a Addresses) Routed() []netip.Addr {
	if a.Holds {
		return slices.Concat(a.Slot.List(), a.Own.List(), a.Beside.List())
	}
	return append(a.Own.List(), a.Beside.List()...)
}

// Claims returns a party's claims on IPv4 addresses. A device claims its first candidate, and
// yields to all others.
func Claims(space wg.Space, m Members, p reach.Party) []wg.Claim {
	if !p.Device.IsZero() {
		return []wg.Claim{{Address: space.Candidate4(p.Identity(), 0), Identity: p.Identity(), Admitted: math.MaxUint64}}
	}
	var out []wg.Claim
	if p.Address4.IsValid() {
		out = append(out, wg.Claim{Address: p.Address4, Identity: p.Identity(), Admitted: m.Rank(p.Node)})
	}
	if rank, ok := HomeRank(m, p.Node, p.Home); ok && p.Home4.IsValid() {
		out = append(out, wg.Claim{Address: p.Home4, Identity: p.SlotIdentity(), Admitted: rank})
	}
	return out
}

// HomeRank returns the rank with which node claims an IPv4 address that derives from home. ok is
// false if the network never admitted home: a node could try keys until one yields any address.
func HomeRank(m Members, node, home stmt.Key) (rank uint64, ok bool) {
	if home.IsZero() {
		return 0, false
	}
	if m.IsMember(home, stmt.RoleNode) {
		return max(m.Rank(node), m.Rank(home)), true
	}
	return m.Rank(node), m.Revoked(home)
}

// Assign returns the addresses of each party, in the same order. isAlive reports whether the
// caller can reach a replica's node; it is nil if the caller cannot tell.
func Assign(space wg.Space, m Members, parties []reach.Party, isAlive func(reach.Party) bool) []Addresses {
	var claims []wg.Claim
	holders := make(map[string]int, len(parties)) // by slot identity
	for i, p := range parties {
		if p.IsNext {
			continue
		}
		claims = append(claims, Claims(space, m, p)...)
		id := string(p.SlotIdentity())
		if j, held := holders[id]; !held || compareClaims(p, parties[j], isAlive) > 0 {
			holders[id] = i
		}
	}
	winners := make(map[netip.Addr]string, len(claims))
	for at, i := range space.Resolve(claims) { // any order: each address occurs once
		winners[at] = string(claims[i].Identity)
	}
	pairOf := func(identity []byte, claimed netip.Addr) Pair {
		if winners[claimed] != string(identity) {
			claimed = netip.Addr{}
		}
		return Pair{claimed, space.Address6(identity)}
	}
	out := make([]Addresses, len(parties))
	var beside []int
	for i, p := range parties {
		if p.IsNext || p.StartedBeside {
			beside = append(beside, i)
		}
		if p.IsNext {
			continue
		}
		if !p.Device.IsZero() {
			p.Address4 = space.Candidate4(p.Identity(), 0)
		}
		a := &out[i]
		a.Node, a.Holds = pairOf(p.Identity(), p.Address4), holders[string(p.SlotIdentity())] == i
		a.Slot = a.Node
		if p.HasMoved() {
			a.Slot = pairOf(p.SlotIdentity(), p.Home4)
		}
		if _, isSlotAddress := holders[string(p.Identity())]; !isSlotAddress {
			a.Own = a.Node
		} else if p.Instance != "" {
			spare := append(p.Identity(), 's')
			a.Own.V6 = space.Address6(spare)
			if at, ok := space.Choose(spare, netip.Addr{}, func(at netip.Addr) bool { return winners[at] != "" }); ok {
				a.Own.V4, winners[at] = at, string(spare)
			}
		}
		a.Named = a.Slot.or(a.Node)
	}
	// A node can try many keys, so these addresses yield to all others.
	slices.SortFunc(beside, func(i, j int) int { return slices.Compare(parties[i].Key[:], parties[j].Key[:]) })
	for _, i := range beside {
		identity := append([]byte("k"), parties[i].Key[:]...)
		out[i].Beside.V6 = space.Address6(identity)
		if at, ok := space.Choose(identity, netip.Addr{}, func(at netip.Addr) bool { return winners[at] != "" }); ok {
			out[i].Beside.V4, winners[at] = at, string(identity)
		}
	}
	return out
}

// compareClaims returns a positive number if a has the better right to the addresses of the slot
// that both claim.
func compareClaims(a, b reach.Party, isAlive func(reach.Party) bool) int {
	later := cmp.Or(cmp.Compare(a.Generation, b.Generation), a.Node.Compare(b.Node))
	if isAlive == nil {
		// The claim of a dead node stays ready, so an unhealthy successor must not lose to it.
		return cmp.Or(lists.CompareBools(a.Ready || a.WasReady, b.Ready || b.WasReady), later)
	}
	return cmp.Or(lists.CompareBools(isAlive(a), isAlive(b)), lists.CompareBools(a.Ready, b.Ready), later)
}
