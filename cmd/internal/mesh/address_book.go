package mesh

import (
	"net/netip"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/dns"
)

// Swarm is the part of the shared state that a Book reads. *crdt.View implements it.
type Swarm interface {
	policy.Claims
	policy.Fleet
	Instances() []crdt.Spec
}

// AddressBook lists the nodes and replicas on the mesh and their addresses. It is immutable.
type AddressBook struct {
	space    wg.Space
	specs    []crdt.Spec
	replicas map[string][]policy.Party // by instance
	nodes    []policy.Party
	owner    map[netip.Addr]string // identity that holds each IPv4 address
}

// NewAddressBook assigns the IPv4 addresses. Among the valid claims on one address, the claim whose node
// comes first in the admission order wins.
func NewAddressBook(v Swarm, space wg.Space) *AddressBook {
	b := &AddressBook{space: space, specs: v.Instances(), nodes: policy.Nodes(v)}
	b.replicas = make(map[string][]policy.Party, len(b.specs))
	var claims []wg.Claim
	claim := func(parties []policy.Party) {
		for _, p := range parties {
			if p.Address4.IsValid() {
				claims = append(claims, wg.Claim{Address: p.Address4, Identity: p.Identity(), Admitted: v.Rank(p.Node)})
			}
		}
	}
	for i := range b.specs {
		id := b.specs[i].ID
		b.replicas[id] = policy.Replicas(v, b.specs[i])
		claim(b.replicas[id])
	}
	claim(b.nodes)
	b.owner = make(map[netip.Addr]string, len(claims))
	for at, i := range space.Resolve(claims) { // any order: each address occurs once
		b.owner[at] = string(claims[i].Identity)
	}
	return b
}

// Instances returns all instances, sorted by ID.
func (b *AddressBook) Instances() []crdt.Spec { return b.specs }

// Replicas returns the replicas of an instance whose claims count.
func (b *AddressBook) Replicas(spec *crdt.Spec) []policy.Party { return b.replicas[spec.ID] }

// Nodes returns the nodes that are on the mesh, sorted by key.
func (b *AddressBook) Nodes() []policy.Party { return b.nodes }

// Addresses returns a party's addresses. a4 is the zero Addr if the party holds no IPv4 address.
func (b *AddressBook) Addresses(p policy.Party) (a4, a6 netip.Addr) {
	id := p.Identity()
	if has, ok := b.owner[p.Address4]; ok && has == string(id) {
		a4 = p.Address4
	}
	return a4, b.space.Address6(id)
}

// IsTaken reports whether a different identity holds the address.
func (b *AddressBook) IsTaken(at netip.Addr, identity []byte) bool {
	has, ok := b.owner[at]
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
