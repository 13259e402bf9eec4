package guestmesh

import (
	"net/netip"
	"slices"
	"strconv"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/wg"
)

// Compose services that share a VM have an address each, outside the mesh's prefix. Only the
// owner's guests know these addresses: each derives them, and sends them to the VM as its peer.

// serviceRouter is an Interface that can route an address like one of the mesh.
type serviceRouter interface {
	routeLike(address, peer netip.Addr) error
}

// serviceAddresses returns the services of an instance, and their addresses in one slot.
func (m *Mesh) serviceAddresses(spec appspec.Spec, slot int) ([]names.Service, []netip.Addr) {
	services := names.Services(spec.Name, spec.Env)
	list := lists.Map(services, func(s names.Service) string { return s.Name })
	return services, guestwire.ServiceAddresses(m.space.Prefix4(), spec.ID, slot, list)
}

// listSharedVMs returns the owner's instances that run several services. m.mu is held.
func (m *Mesh) listSharedVMs() []appspec.Spec {
	return slices.DeleteFunc(slices.Clone(m.verifier.currentView().Instances()), func(s appspec.Spec) bool {
		return s.Owner != m.pin.Owner || s.Env[names.ServicesVariable] == ""
	})
}

// addServices gives the peers the addresses of their services, and routes those. m.mu is held.
func (m *Mesh) addServices(parties []reach.Party, peers []wg.Peer) {
	router, canRoute := m.dev.(serviceRouter)
	for _, spec := range m.listSharedVMs() {
		for slot := range spec.Replicas {
			best := -1
			for i, p := range parties {
				reachable := peers[i].Endpoint.IsValid() && slices.ContainsFunc(peers[i].Addresses, netip.Addr.Is4)
				if p.Instance == spec.ID && p.Slot == slot && reachable && (best < 0 || p.Ready && !parties[best].Ready) {
					best = i
				}
			}
			if best < 0 || spec.ID == m.pin.Instance && slot == m.pin.Slot {
				continue
			}
			peer := &peers[best]
			_, addresses := m.serviceAddresses(spec, slot)
			like := peer.Addresses[slices.IndexFunc(peer.Addresses, netip.Addr.Is4)]
			peer.Addresses = slices.Concat(peer.Addresses, addresses)
			for i := 0; canRoute && i < len(addresses); i++ {
				if err := router.routeLike(addresses[i], like); err != nil {
					m.cfg.Log.Warn("mesh: cannot route to a service", "instance", spec.Name, "err", err)
				}
			}
		}
	}
}

// pointToServices makes the names of services resolve to their own addresses. m.mu is held.
func (m *Mesh) pointToServices(all []names.Name) {
	addresses, taken := map[string]netip.Addr{}, map[string]string{}
	for _, spec := range m.verifier.currentView().Instances() {
		if spec.Owner == m.pin.Owner {
			taken[spec.Name] = spec.ID
		}
	}
	for _, spec := range m.listSharedVMs() {
		for slot := range spec.Replicas {
			services, at := m.serviceAddresses(spec, slot)
			running := names.Services(spec.Name, findRunningRelease(spec, m.verifier.currentView().Claims(spec.ID), slot).Env)
			for i, s := range services {
				if id, ok := taken[s.Instance]; (!ok || id == spec.ID) && slices.Contains(running, s) {
					addresses[strconv.Itoa(slot)+"."+s.Instance+"."+names.Label(spec.Owner)] = at[i]
				}
			}
		}
	}
	for _, n := range all {
		for i, t := range n.Targets {
			if at, ok := addresses[t.Host]; ok {
				n.Targets[i] = names.Target{Host: t.Host, Addr4: at}
			}
		}
	}
}

// findRunningRelease returns the previous spec while a slot still runs that, or again after an undo.
// Its VM has no addresses for the services that the new release adds.
func findRunningRelease(spec appspec.Spec, claims []crdt.Claim, slot int) appspec.Spec {
	previous, ok := spec.Previous()
	if ok && previous.Pack != spec.Pack && slices.ContainsFunc(claims, func(c crdt.Claim) bool { return c.Slot == slot && c.Ready && c.Pack == previous.Pack }) {
		return previous
	}
	return spec
}
