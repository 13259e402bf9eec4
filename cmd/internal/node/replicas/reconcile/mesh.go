package reconcile

import (
	"net/netip"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/meshaddr"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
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

// guestMeshConfig returns the mesh configuration for a guest of s, or nil if it joins none.
func (m *GuestMesh) guestMeshConfig(s *appspec.Spec, self stmt.Key) *guestwire.MeshConfig {
	if m == nil || s.EnforcedFence().Isolated {
		return nil
	}
	return &guestwire.MeshConfig{Network: m.Network, Root: m.Root, Settings: m.Settings, Owner: s.Owner, Node: self}
}

// addressClaims gives this node's claims their mesh addresses.
func (r *Reconciler) addressClaims(view *crdt.View, w world.World, claims []crdt.Claim) {
	if err := r.homes.save(w); err != nil {
		r.log.Warn("reconcile", "err", err)
	}
	r.homes.inherit(w, claims)
	r.cfg.GuestMesh.assignAddresses(view, w, r.cfg.Self, claims)
	follows := map[string]bool{}
	for _, s := range r.cfg.VMs.List() {
		follows[s.MeshKey] = s.MeshFollows
		if s.Next != nil {
			follows[s.Next.MeshKey] = s.Next.MeshFollows
		}
	}
	r.ownHomes = make(map[string]crdt.Home, len(claims))
	for i := range claims {
		c := &claims[i]
		c.Follows = c.MeshKey != "" && follows[c.MeshKey]
		r.ownHomes[appspec.VMID(c.Instance, c.Slot)] = homeOf(*c)
	}
}

// addSlotIdentity gives a VM the SSH host key and the mesh addresses of its slot.
func (r *Reconciler) addSlotIdentity(vm *vmspec.VM) {
	vm.Guest.SSHHostKeySeed = r.hostKeys.seedOf(vm.ID)
	if home, ok := r.ownHomes[vm.ID]; ok && vm.Guest.Mesh != nil {
		mesh := *vm.Guest.Mesh // the last definition shares it
		mesh.Home, mesh.HomeAddress = home.Node, home.Address
		vm.Guest.Mesh = &mesh
	}
}

// meshView is the part of a view that decides about addresses.
type meshView interface {
	meshaddr.Members
	reach.Fleet
}

// assignAddresses fills in the endpoint and mesh addresses of the claims. An IPv6 address follows
// from an identity. An IPv4 address is chosen among the identity's candidates, and is given up only
// if another party of the same owner has the better right. A claim without a mesh key has only a
// home, which reserves the addresses.
func (m *GuestMesh) assignAddresses(v meshView, w world.World, self stmt.Key, claims []crdt.Claim) {
	if m == nil {
		for i := range claims {
			claims[i].MeshKey, claims[i].Address, claims[i].Address6, claims[i].Endpoint, claims[i].Home = "", "", "", "", crdt.Home{}
		}
		return
	}
	if len(claims) == 0 {
		return
	}
	endpoint := ""
	if at := m.Endpoint(); at.IsValid() {
		endpoint = at.String()
	}
	rivals := m.findRivals(v, w, self, claims)
	for i := range claims {
		c := &claims[i]
		p, home := reach.PartyOf(*c), homeOf(*c)
		home.Address6 = m.Space.Address6(p.SlotIdentity()).String()
		if rank, known := meshaddr.HomeRank(v, self, home.Node); known {
			home.Address = rivals.chooseAddress(c.Owner, p.SlotIdentity(), home.Address, rank)
		} else {
			home.Address = ""
		}
		had := c.Address
		c.Home, c.Address, c.Address6, c.Endpoint = home, "", "", ""
		switch {
		case c.MeshKey == "":
		case p.HasMoved(): // it also has addresses of its own, which derive from this node
			c.Address = rivals.chooseAddress(c.Owner, p.Identity(), had, v.Rank(self))
			c.Address6, c.Endpoint = m.Space.Address6(p.Identity()).String(), endpoint
		default:
			c.Home, c.Address, c.Address6, c.Endpoint = crdt.Home{}, home.Address, home.Address6, endpoint
		}
	}
}

// addressRivals are the claims on the addresses that guests here could choose.
type addressRivals struct {
	space  wg.Space
	claims map[netip.Addr][]rivalClaim
}

type rivalClaim struct {
	wg.Claim
	owners []stmt.Key // whose guests or devices see the claim
}

// findRivals searches the claims on all instances, and the addresses of nodes.
func (m *GuestMesh) findRivals(v meshView, w world.World, self stmt.Key, own []crdt.Claim) *addressRivals {
	r := &addressRivals{space: m.Space, claims: map[netip.Addr][]rivalClaim{}}
	add := func(p reach.Party, owners ...stmt.Key) {
		for _, c := range meshaddr.Claims(m.Space, v, p) {
			if m.Space.MayClaim(c.Address, c.Identity) {
				r.claims[c.Address] = append(r.claims[c.Address], rivalClaim{c, owners})
			}
		}
	}
	could := map[string]bool{}
	for _, c := range own {
		p := reach.PartyOf(c)
		add(p, c.Owner)
		for i := range wg.Candidates {
			could[m.Space.Candidate4(p.Identity(), i).String()] = true
			if p.HasMoved() {
				could[m.Space.Candidate4(p.SlotIdentity(), i).String()] = true
			}
		}
	}
	for id, all := range w.Claims { // any order: Resolve ignores the order of rivals
		for _, c := range all {
			if c.Node == self || !could[c.Address] && !could[c.Home.Address] {
				continue
			}
			if s := findSpec(w, id); s != nil && c.Owner == s.Owner && c.Slot < s.Replicas && w.MayRun(s, c.Node) {
				add(reach.PartyOf(c), c.Owner)
			}
		}
	}
	for _, n := range w.Nodes {
		if n.Address4.IsValid() && could[n.Address4.String()] {
			add(reach.Party{Node: n.Key, Address4: n.Address4}, reach.ConfirmedOperators(v, n)...)
		}
	}
	return r
}

// chooseAddress returns the IPv4 address for one of owner's identities, or "" if none is free. It
// keeps the address had if it can. Otherwise it takes one that nobody claims, whatever their rank.
func (r *addressRivals) chooseAddress(owner stmt.Key, identity []byte, had string, rank uint64) string {
	has, _ := netip.ParseAddr(had) // zero if it had none
	chosen, ok := r.space.Choose(identity, has, func(a netip.Addr) bool {
		all := []wg.Claim{{Address: a, Identity: identity, Admitted: rank}}
		for _, c := range r.claims[a] {
			if !slices.Equal(c.Identity, identity) && (a != has || slices.Contains(c.owners, owner)) {
				all = append(all, c.Claim)
			}
		}
		return len(all) > 1 && (a != has || r.space.Resolve(all)[a] != 0)
	})
	if !ok {
		return ""
	}
	r.claims[chosen] = append(r.claims[chosen], rivalClaim{wg.Claim{Address: chosen, Identity: identity, Admitted: rank}, []stmt.Key{owner}})
	return chosen.String()
}
