package meshpeers

import (
	"net/netip"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire/meshaddr"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/dns"
)

// Swarm is the part of the shared state that a Book reads. *crdt.View implements it.
type Swarm interface {
	reach.Claims
	reach.Fleet
	meshaddr.Members
	Instances() []appspec.Spec
}

// AddressBook lists the nodes and replicas on the mesh and their addresses. It is immutable.
type AddressBook struct {
	space    wg.Space
	specs    []appspec.Spec
	replicas map[string][]reach.Party // by instance
	nodes    []reach.Party
	owner    map[netip.Addr]string         // identity that holds each IPv4 address that a node claims
	assigned map[string]meshaddr.Addresses // of replicas, by identity
	inUse    map[netip.Addr]string         // identity of a replica with each IPv4 address
}

// NewAddressBook assigns the addresses. Among the valid claims on one IPv4 address, the claim whose node
// comes first in the admission order wins. A replica competes only with the replicas and nodes of
// its owner, because its peers know no others. Nodes also compete with each other.
func NewAddressBook(v Swarm, space wg.Space) *AddressBook {
	b := &AddressBook{space: space, specs: v.Instances(), nodes: reach.Nodes(v)}
	b.replicas = make(map[string][]reach.Party, len(b.specs))
	byOwner := map[stmt.Key][]reach.Party{}
	for _, s := range b.specs {
		b.replicas[s.ID] = reach.Replicas(v, s)
		byOwner[s.Owner] = append(byOwner[s.Owner], b.replicas[s.ID]...)
	}
	var claims []wg.Claim
	nodes := make(map[stmt.Key]reach.Party, len(b.nodes))
	for _, p := range b.nodes {
		nodes[p.Node], claims = p, append(claims, meshaddr.Claims(space, v, p)...)
	}
	for _, n := range v.Nodes() {
		if p, ok := nodes[n.Key]; ok {
			for _, owner := range reach.ConfirmedOperators(v, n) {
				byOwner[owner] = append(byOwner[owner], p)
			}
		}
	}
	b.owner = make(map[netip.Addr]string, len(claims))
	for at, i := range space.Resolve(claims) { // any order: each address occurs once
		b.owner[at] = string(claims[i].Identity)
	}
	b.assigned, b.inUse = map[string]meshaddr.Addresses{}, map[netip.Addr]string{}
	for _, parties := range byOwner { // any order: owners are independent
		for i, a := range meshaddr.Assign(space, v, parties, nil) {
			if p := parties[i]; !p.IsNode() {
				b.assigned[string(p.Identity())] = a
				b.inUse[a.Node.V4], b.inUse[a.Slot.V4] = string(p.Identity()), string(p.SlotIdentity())
			} else if !a.Node.V4.IsValid() && b.owner[p.Address4] == string(p.Identity()) {
				b.owner[p.Address4] = "a replica of the node's operator"
			}
		}
	}
	return b
}

// Instances returns all instances, sorted by ID.
func (b *AddressBook) Instances() []appspec.Spec { return b.specs }

// Replicas returns the replicas of an instance whose claims count.
func (b *AddressBook) Replicas(spec *appspec.Spec) []reach.Party { return b.replicas[spec.ID] }

// Nodes returns the nodes that are on the mesh, sorted by key.
func (b *AddressBook) Nodes() []reach.Party { return b.nodes }

// Addresses returns the addresses for a party's name. a4 is the zero Addr if it has no IPv4 address.
func (b *AddressBook) Addresses(p reach.Party) (a4, a6 netip.Addr) {
	at := b.addressesOf(p).Named
	return at.V4, at.V6
}

func (b *AddressBook) addressesOf(p reach.Party) meshaddr.Addresses {
	id := p.Identity()
	if a, ok := b.assigned[string(id)]; ok {
		return a
	}
	at := meshaddr.Pair{V6: b.space.Address6(id)}
	if b.owner[p.Address4] == string(id) {
		at.V4 = p.Address4
	}
	return meshaddr.Addresses{Slot: at, Holds: true, Node: at, Named: at}
}

// IsTaken reports whether a different identity holds the address.
func (b *AddressBook) IsTaken(at netip.Addr, identity []byte) bool {
	has, ok := b.owner[at]
	if !ok {
		has, ok = b.inUse[at]
	}
	return ok && has != string(identity)
}

// Names returns the DNS names of all parties in the book, and the problems with invalid names.
// alive reports whether a node is believed to be alive; if it is nil, all nodes are.
func (b *AddressBook) Names(alive func(node stmt.Key) bool) ([]dns.Name, []error) {
	cfg := names.Config{Alive: alive}
	all, problems := names.Of(b, cfg)
	all = append(all, names.OfNodes(b, cfg, b.nodes)...)
	out := make([]dns.Name, len(all))
	for i, n := range all {
		out[i].Name = n.Name
		for _, t := range n.Targets {
			out[i].Targets = append(out[i].Targets, dns.Target(t))
		}
		for _, p := range n.Ports {
			out[i].Services = append(out[i].Services, dns.Service{Label: p.Service, Port: p.Port})
		}
	}
	return out, problems
}
