package guestmesh

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/meshaddr"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/wg"
)

// identity returns the bytes from which the addresses of the guest on its node are derived.
func (p Pin) identity() []byte {
	return reach.Party{Instance: p.Instance, Slot: p.Slot, Node: p.Node}.Identity()
}

// addressPlan has the addresses of the guest and of its peers.
type addressPlan struct {
	self  meshaddr.Addresses
	peers []meshaddr.Addresses
	// local are the addresses of the interface. The first of each family is the one to announce.
	local []netip.Addr
	// sources has, for each peer address that needs one, another source than that first address.
	sources map[netip.Addr]netip.Addr
	mtus    map[netip.Addr]int // of the peers that take large packets
}

// ownParty returns the guest as its peers see it. Before the node's claim has arrived, it uses the
// host's hint, which only decides where the guest listens. m.mu is held.
func (m *Mesh) ownParty(own crdt.Claim, claimed bool) reach.Party {
	if !claimed {
		own = crdt.Claim{Node: m.pin.Node, Instance: m.pin.Instance, Slot: m.pin.Slot, Home: m.hint}
	}
	p := reach.PartyOf(own)
	if m.image && !p.Address4.IsValid() && !p.HasMoved() {
		// An image's program may look up its address before the node publishes it.
		p.Address4 = cmp.Or(p.Home4, m.space.Candidate4(p.Identity(), 0))
	}
	p.StartedBeside = false // planAddresses adds the addresses of the guest's own key
	return p
}

// planAddresses assigns the addresses of the guest and its peers. m.mu is held.
func (m *Mesh) planAddresses(own crdt.Claim, claimed bool, parties []reach.Party) addressPlan {
	self := m.ownParty(own, claimed)
	all, members := append([]reach.Party{self}, parties...), m.verifier.state.View()
	if m.beside {
		all = append(all, reach.Party{Key: reach.Key(m.public), IsNext: true})
	}
	isLocated := func(p reach.Party) bool {
		_, located := m.endpoints[wg.Key(p.Key)]
		return located || p == self
	}
	assigned := meshaddr.Assign(m.space, members, all, isLocated)
	plan := addressPlan{self: assigned[0], peers: assigned[1 : 1+len(parties)], sources: map[netip.Addr]netip.Addr{}, mtus: map[netip.Addr]int{}}
	if !claimed && self.HasMoved() && m.space.MayClaim(self.Home4, self.SlotIdentity()) {
		plan.self.Slot.V4 = self.Home4 // the home's admission arrives with the claim
		plan.self.Named.V4 = self.Home4
	}

	// A peer may still reach a node that this guest's host takes for dead. So the guest sends from the
	// slot's addresses only if it holds them even then.
	sure := meshaddr.Assign(m.space, members, all, func(reach.Party) bool { return true })[0]
	// Connections may use the guest's own addresses from now on, so they stay.
	m.usesOwn = m.usesOwn || self.HasMoved() || !sure.Holds
	local := append(plan.self.Slot.List(), plan.self.Node.List()...)
	if m.usesOwn {
		local = append(local, plan.self.Own.List()...)
	}
	var beside meshaddr.Pair
	if m.beside {
		beside = assigned[len(all)-1].Beside
		local = append(local, beside.List()...)
	}
	plan.local = lists.Unique(local)
	for i, p := range parties {
		from := sure.Main()
		if m.beside && own.MeshKey != m.public.String() { // the old VM still has the other addresses
			from = beside
		}
		for _, to := range plan.peers[i].Routed() {
			source, first := from.V6, plan.self.Slot.V6
			if to.Is4() {
				source, first = from.V4, plan.self.Slot.V4
			}
			if source != first && slices.Contains(plan.local, source) && !slices.Contains(plan.local, to) {
				plan.sources[to] = source
			}
			if m.isLarge[wg.Key(p.Key)] && !slices.Contains(plan.local, to) {
				plan.mtus[to] = guestwire.LargeMeshMTU
			}
		}
	}
	return plan
}

// peersOf converts parties to WireGuard peers. endpoints has their addresses at the host.
func peersOf(parties []reach.Party, addresses []meshaddr.Addresses, endpoints map[wg.Key]netip.AddrPort) []wg.Peer {
	out := make([]wg.Peer, len(parties))
	for i, p := range parties {
		at := endpoints[wg.Key(p.Key)]
		out[i] = wg.Peer{Key: wg.Key(p.Key), Addresses: addresses[i].Routed(), Endpoint: at, Fixed: at.IsValid()}
	}
	return out
}
