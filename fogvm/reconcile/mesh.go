package reconcile

import (
	"net/netip"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/wg"
)

// GuestMesh describes the mesh that this node's guests join.
type GuestMesh struct {
	Network string   // its name
	Root    stmt.Key // zero: an open network
	stmt.Settings
	Space wg.Space
	// Endpoint returns the UDP address at which others can reach the guests here, or the zero value
	// if it is unknown.
	Endpoint func() netip.AddrPort
}

// guestMeshConfig returns the mesh configuration for a guest of s, or nil if there is no mesh.
func (m *GuestMesh) guestMeshConfig(s *crdt.Spec, self stmt.Key) *guest.MeshConfig {
	if m == nil {
		return nil
	}
	return &guest.MeshConfig{Network: m.Network, Root: m.Root, Settings: m.Settings, Owner: s.Owner, Node: self}
}

// assignAddresses fills in the endpoint and mesh addresses of the claims that have a mesh key. The
// IPv6 address follows from the replica's identity. The IPv4 address is chosen among its
// candidates, and is given up if another party has the better right. rank returns a node's place in
// the order of admission.
func (m *GuestMesh) assignAddresses(rank func(node stmt.Key) uint64, w plan.World, self stmt.Key, claims []crdt.Claim) {
	if m == nil {
		for i := range claims {
			claims[i].MeshKey, claims[i].Address, claims[i].Address6, claims[i].Endpoint = "", "", "", ""
		}
		return
	}
	endpoint := ""
	if at := m.Endpoint(); at.IsValid() {
		endpoint = at.String()
	}
	var taken *addressRivals
	for i := range claims {
		c := &claims[i]
		if c.MeshKey == "" {
			c.Address, c.Address6, c.Endpoint = "", "", ""
			continue
		}
		if taken == nil {
			taken = m.findRivals(rank, w, self, claims)
		}
		id := policy.Party{Node: self, Instance: c.Instance, Slot: c.Slot}.Identity()
		has, err := netip.ParseAddr(c.Address)
		if err != nil {
			has = netip.Addr{}
		}
		c.Address, c.Address6, c.Endpoint = "", m.Space.Address6(id).String(), endpoint
		if a, ok := m.Space.Choose(id, has, func(a netip.Addr) bool { return taken.isTaken(a, id) }); ok {
			c.Address = a.String()
			taken.mine[a] = true
		}
	}
}

// addressRivals are other parties' claims to addresses that guests here could choose.
type addressRivals struct {
	space  wg.Space
	rank   uint64 // of this node
	claims map[netip.Addr][]wg.Claim
	mine   map[netip.Addr]bool // chosen already
}

// findRivals searches the claims on all instances, and the addresses of nodes.
func (m *GuestMesh) findRivals(rank func(stmt.Key) uint64, w plan.World, self stmt.Key, claims []crdt.Claim) *addressRivals {
	r := &addressRivals{space: m.Space, rank: rank(self), claims: map[netip.Addr][]wg.Claim{}, mine: map[netip.Addr]bool{}}
	could := map[string]bool{}
	for _, c := range claims {
		id := policy.Party{Node: self, Instance: c.Instance, Slot: c.Slot}.Identity()
		for i := range wg.Candidates {
			could[m.Space.Candidate4(id, i).String()] = true
		}
	}
	for id, all := range w.Claims { // any order: Resolve ignores the order of rivals
		for _, c := range all {
			if c.Node != self && could[c.Address] {
				r.addRival(c.Address, policy.Party{Node: c.Node, Instance: id, Slot: c.Slot}, rank(c.Node))
			}
		}
	}
	for _, n := range w.Nodes {
		if n.Address4.IsValid() && could[n.Address4.String()] {
			r.addRival(n.Address4.String(), policy.Party{Node: n.Key}, rank(n.Key))
		}
	}
	return r
}

func (r *addressRivals) addRival(address string, p policy.Party, rank uint64) {
	a := netip.MustParseAddr(address) // equal to one of our candidates, so it parses
	r.claims[a] = append(r.claims[a], wg.Claim{Address: a, Identity: p.Identity(), Admitted: rank})
}

// isTaken reports whether another party has the right to an address that identity could claim.
func (r *addressRivals) isTaken(a netip.Addr, identity []byte) bool {
	if r.mine[a] {
		return true
	}
	all := append([]wg.Claim{{Address: a, Identity: identity, Admitted: r.rank}}, r.claims[a]...)
	return r.space.Resolve(all)[a] != 0
}
