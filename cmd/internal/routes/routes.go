// Package routes computes what an ingress node serves, as a pure function of the view.
//
// The first public TCP port of an instance, in the order of its pack, is a site. The site is named
// <app>.<owner>.<zone> for each of the node's zones, where <owner> is names.Label of the owner's
// key. It is also named <app>.<domain> for each of the node's domains. A public port within the
// node's port range is served under its own number, or that of policy.ServedAs. The site of a
// confidential instance is only passed through to its guests, and has no such port.
//
// Guarantees: nodes with the same view and configuration serve the same routes. A name that
// contains an owner leads only to that owner's instance. Two instances with the same owner and name
// get no site. If several owners ask for <app>.<domain> or for a port, the owners in Config.First
// win in that order, and otherwise the lowest key wins. The name that contains the owner avoids
// this.
//
// Not guaranteed: a replica that reports that it is ready may still fail to answer.
package routes

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg/ingress"
)

// Config holds the ingress settings of a node. Names are in lower case.
type Config struct {
	Zones          []string   // suffixes of names that contain the owner
	Domains        []string   // suffixes of names that do not
	PriorityOwners []stmt.Key // owners that win conflicts, in this order
	// Low and High are the range of plain ports; 0 means that none is served.
	Low, High int
	// IsDead reports whether a node is known to be dead. If it is nil, no node is.
	IsDead func(stmt.Key) bool
	// Serves reports whether the operator lets an instance have routes. If it is nil, all may.
	Serves func(*crdt.Spec) bool
}

// Swarm is the part of the shared state that routes depend on. *crdt.View implements it.
type Swarm interface {
	policy.Claims
	Instances() []crdt.Spec
}

// ReplicaID returns the ID that a replica has as an [ingress.Replica].
func ReplicaID(instance string, p policy.Place) string {
	return instance + "/" + strconv.Itoa(p.Slot) + "/" + p.Node.String()
}

// ParseReplicaID parses the result of ReplicaID.
func ParseReplicaID(id string) (instance string, p policy.Place, err error) {
	parts := strings.Split(id, "/")
	if len(parts) != 3 {
		return "", p, fmt.Errorf("%q is not a replica ID", id)
	}
	if p.Slot, err = strconv.Atoi(parts[1]); err == nil {
		p.Node, err = stmt.ParseKey(parts[2])
	}
	if err != nil {
		return "", p, fmt.Errorf("%q is not a replica ID: %w", id, err)
	}
	return parts[0], p, nil
}

// Build returns the routes to serve, and describes the conflicts that prevent other routes.
func Build(s Swarm, c Config) (ingress.Desired, []string) {
	b := builder{c: c, s: s, out: ingress.Desired{Sites: map[string]ingress.Service{}, Ports: map[ingress.Port]ingress.Service{}}}
	specs := slices.Clone(s.Instances())
	slices.SortFunc(specs, func(x, y crdt.Spec) int {
		return cmp.Or(cmp.Compare(b.ownerPriority(x.Owner), b.ownerPriority(y.Owner)), x.Owner.Compare(y.Owner), cmp.Compare(x.Name, y.Name), cmp.Compare(x.ID, y.ID))
	})
	for i := 0; i < len(specs); {
		j := i + 1
		for j < len(specs) && specs[j].Owner == specs[i].Owner && specs[j].Name == specs[i].Name {
			j++
		}
		for k := i; k < j; k++ {
			b.addInstance(&specs[k], j-i == 1)
		}
		i = j
	}
	return b.out, b.problems
}

type builder struct {
	c        Config
	s        Swarm
	out      ingress.Desired
	problems []string
}

func (b *builder) ownerPriority(owner stmt.Key) int {
	if i := slices.Index(b.c.PriorityOwners, owner); i >= 0 {
		return i
	}
	return len(b.c.PriorityOwners)
}

// addInstance adds an instance's routes. named reports whether its name is unique for its owner.
func (b *builder) addInstance(spec *crdt.Spec, named bool) {
	spec = new(policy.WithServedPorts(b.s, *spec))
	if len(policy.PublicPorts(spec)) == 0 {
		return
	}
	replicas, changing := b.backendReplicas(spec), policy.IsChanging(b.s, *spec)
	if b.c.Serves != nil && !b.c.Serves(spec) {
		for _, r := range replicas {
			b.out.Barred = append(b.out.Barred, r.ID)
		}
		return
	}
	site, hasSite := policy.SitePort(spec)
	switch {
	case !hasSite:
	case !named:
		b.addProblem("%s: two instances of its owner have that name", spec.Name)
	case spec.Name != "":
		service := ingress.Service{Port: site.Number, Replicas: replicas, Changing: changing, Sticky: policy.IsSticky(spec, site), Owner: spec.Owner.String(), Instance: spec.ID}
		if spec.IsConfidential() {
			service.Port, service.PassThrough = policy.SiteTLSPort, true
			if slices.Contains(b.c.PriorityOwners, spec.Owner) {
				service.Owner = "" // no limit on names
			}
		}
		for _, zone := range b.c.Zones {
			b.out.Sites[spec.Name+"."+names.Label(spec.Owner)+"."+zone] = service
		}
		for _, domain := range b.c.Domains {
			name := spec.Name + "." + domain
			if _, taken := b.out.Sites[name]; taken {
				b.addProblem("%s: another owner has that name", name)
				continue
			}
			b.out.Sites[name] = service
		}
	}
	for _, inner := range policy.RawPorts(spec) {
		p := policy.ServedAs(spec, inner)
		if p.Number < b.c.Low || p.Number > b.c.High {
			continue
		}
		at := ingress.Port{Network: p.Proto, Number: p.Number}
		if _, taken := b.out.Ports[at]; taken {
			b.addProblem("%d/%s of %s: another instance has that port", p.Number, p.Proto, spec.Name)
			continue
		}
		b.out.Ports[at] = ingress.Service{Port: inner.Number, Replicas: replicas, Changing: changing}
	}
}

// backendReplicas returns the ready replicas, followed by the others: a replica may miss a health
// check while it works on a long request. Clients see only the slot, which does not reveal the
// host.
func (b *builder) backendReplicas(spec *crdt.Spec) (out []ingress.Replica) {
	add := func(places []policy.Place, resting bool) {
		for _, p := range places {
			out = append(out, ingress.Replica{ID: ReplicaID(spec.ID, p), Gone: b.c.IsDead != nil && b.c.IsDead(p.Node),
				NotReady: resting, Tag: strconv.Itoa(p.Slot), Run: policy.StartedAt(b.s, *spec, p)})
		}
	}
	add(policy.Serving(b.s, *spec), false)
	add(policy.NotServing(b.s, *spec), true)
	return out
}

// maxProblems limits the number of reported conflicts.
const maxProblems = 64

func (b *builder) addProblem(format string, args ...any) {
	if len(b.problems) < maxProblems {
		b.problems = append(b.problems, fmt.Sprintf(format, args...))
	}
}
