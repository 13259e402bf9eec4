// Package names computes the DNS names of the mesh. It is a pure function of the view.
//
// Names are relative to a zone. <owner> and <node> are keys in the form of [Label]. The DNS server
// may let an asker omit its own <owner>.
//
//   - <app>.<owner> is an instance, with one address for each slot.
//   - <slot>.<app>.<owner> is one replica.
//   - A compose service that shares the VM of an instance has such names too; see [Services].
//   - <node>.node is a node.
//
// A name resolves only to ready replicas on live nodes whose claims count ([reach.Replicas]), at
// most one per slot. A replica that moves resolves to its old node until it is ready on the new
// one. If all replicas are down, the name exists but has no addresses, so clients neither connect
// in vain nor take the name for a typo. If two instances of one owner share a name, it resolves to
// neither.
//
// Resolving a name does not imply permission to connect: see package reach.
package names

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
)

// State is the input from which the names are computed.
type State interface {
	Instances() []appspec.Spec
	// Replicas returns the result of [reach.Replicas].
	Replicas(spec *appspec.Spec) []reach.Party
	// Addresses returns the addresses that a party has claimed and won. A zero Addr means none.
	Addresses(reach.Party) (a4, a6 netip.Addr)
}

// Config has the inputs that are not in a State.
type Config struct {
	// Alive reports whether a node is believed to be alive. If it is nil, all nodes are.
	Alive func(node stmt.Key) bool
}

// Name is a name with its records.
type Name struct {
	Name    string // relative to the zone: "hello.k51q…", "0.hello.k51q…"
	Targets []Target
	Ports   []Port // at every target
}

// Target is a replica or node that a name resolves to.
type Target struct {
	Host  string // its own name, relative to the zone
	Addr4 netip.Addr
	Addr6 netip.Addr
}

// Port is the port of a service.
type Port struct {
	Service string // "_ssh._tcp", "_8080._tcp"
	Port    uint16
}

// Limits of the names of one owner and one instance.
const (
	MaxInstances = 4096 // per owner; the lowest IDs count
	maxPorts     = 32
)

// Of returns the sorted names of all instances, and the problems with some of them.
func Of(s State, cfg Config) (out []Name, problems []error) {
	specs, of := s.Instances(), map[stmt.Key][]*appspec.Spec{}
	for i := range specs {
		of[specs[i].Owner] = append(of[specs[i].Owner], &specs[i])
	}
	for _, owner := range slices.SortedFunc(maps.Keys(of), stmt.Key.Compare) {
		names, wrong := ofOwner(s, cfg, of[owner])
		out, problems = append(out, names...), append(problems, wrong...)
	}
	return out, problems
}

// Nodes is the parent label of the names of nodes. It is shorter than any owner's label.
const Nodes = "node"

// OfNodes returns the names of nodes, as [reach.Nodes] lists them.
func OfNodes(s State, cfg Config, nodes []reach.Party) []Name {
	out := make([]Name, len(nodes))
	for i, p := range nodes {
		out[i].Name = Label(p.Node) + "." + Nodes
		out[i].Targets = cfg.targetsOf(s, out[i].Name, p)
	}
	return out
}

// targetsOf returns p as a target, if it is ready, alive and has an address.
func (cfg Config) targetsOf(s State, host string, p reach.Party) []Target {
	if !p.Ready || cfg.Alive != nil && !cfg.Alive(p.Node) {
		return nil
	}
	a4, a6 := s.Addresses(p)
	if !a4.IsValid() && !a6.IsValid() {
		return nil
	}
	return []Target{{Host: host, Addr4: a4, Addr6: a6}}
}

// OfOwner returns the names of an owner's instances, as [Of] does.
func OfOwner(s State, cfg Config, owner stmt.Key) ([]Name, []error) {
	all, of := s.Instances(), []*appspec.Spec(nil)
	for i := range all {
		if all[i].Owner == owner {
			of = append(of, &all[i])
		}
	}
	return ofOwner(s, cfg, of)
}

// ofOwner takes one owner's instances sorted by ID, and reorders them.
func ofOwner(s State, cfg Config, specs []*appspec.Spec) (out []Name, problems []error) {
	if len(specs) == 0 {
		return nil, nil
	}
	owner := specs[0].Owner
	if len(specs) > MaxInstances {
		problems = append(problems, fmt.Errorf("names: %d instances of %s, the limit is %d", len(specs), owner, MaxInstances))
		specs = specs[:MaxInstances]
	}
	label := Label(owner)
	specs = withServices(specs)
	slices.SortStableFunc(specs, func(a, b *appspec.Spec) int { return cmp.Compare(a.Name, b.Name) })
	for same := range groupByName(specs) {
		spec, name := same[0], same[0].Name+"."+label
		if len(same) > 1 {
			problems = append(problems, fmt.Errorf("names: %s does not resolve, because it is the name of %d instances of %s", spec.Name, len(same), owner))
			out = append(out, Name{Name: name})
			continue
		}
		out = append(out, ofInstance(s, cfg, spec, name)...)
	}
	return out, problems
}

// groupByName yields the instances of each name as one slice.
func groupByName(sorted []*appspec.Spec) func(yield func([]*appspec.Spec) bool) {
	return func(yield func([]*appspec.Spec) bool) {
		for len(sorted) > 0 {
			n := 1
			for n < len(sorted) && sorted[n].Name == sorted[0].Name {
				n++
			}
			if !yield(sorted[:n:n]) {
				return
			}
			sorted = sorted[n:]
		}
	}
}

// ofInstance returns the names of an instance and of each of its slots.
func ofInstance(s State, cfg Config, spec *appspec.Spec, name string) []Name {
	out := make([]Name, 1, 1+spec.Replicas)
	out[0] = Name{Name: name, Ports: servicePorts(spec.Expose)}
	for slot := range spec.Replicas {
		out = append(out, Name{Name: strconv.Itoa(slot) + "." + name})
	}
	for _, p := range s.Replicas(spec) {
		at := &out[1+p.Slot]
		if len(at.Targets) > 0 {
			continue
		}
		at.Targets = cfg.targetsOf(s, at.Name, p)
		out[0].Targets = append(out[0].Targets, at.Targets...)
	}
	return out
}

// servicePorts returns the SSH port and the exposed ports. It skips malformed entries.
func servicePorts(expose []string) []Port {
	out := []Port{{"_ssh._tcp", 22}}
	for _, e := range expose[:min(len(expose), maxPorts)] {
		x, ok := reach.ParsePort(e)
		p := Port{"_" + strconv.Itoa(x.Number) + "._" + x.Proto, uint16(x.Number)}
		if ok && !slices.Contains(out, p) {
			out = append(out, p)
		}
	}
	return out
}
