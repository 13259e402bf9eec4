// Package routes computes what an ingress node serves, as a pure function of the view, the proofs
// and the previous holders.
//
// The first public TCP port of an instance, in the order of its pack, is a site. The site is named
// <app>.<owner>.<zone> for each of the node's zones, where <owner> is names.Label of the owner's
// key. It is also named <app>.<domain> for each of the node's domains. A public port within the
// node's port range is served under its own number, or that of reach.ServedAs. The site of a
// confidential instance is only passed through to its guests, and has no such port.
//
// An own domain competes for its host if its owner is an operator or has a proof. One owner gets a host with all
// its paths. Among several claims on a host or a port, the first of these wins:
//  1. The holder of <app>.<domain> or of the port, unless it is stopped. An instance becomes the holder when
//     it wins and has a ready replica.
//  2. An owner with a proof.
//  3. The holder of an own domain, unless it is stopped.
//  4. The operators, in their order.
//  5. A stopped holder, then an instance with a ready replica, then the lowest key.
//
// A name that contains an owner leads only to that owner's instance. Of two instances with the same owner and
// name, only the holder has a site.
//
// Not guaranteed: a replica that reports that it is ready may still fail to answer.
package routes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/wg/ingress"
)

// Config holds the ingress settings of a node. Names are in lower case.
type Config struct {
	Zones          []string   // suffixes of names that contain the owner
	Domains        []string   // suffixes of names that do not
	PriorityOwners []stmt.Key // the operators: they need no proof, and win conflicts in this order
	// Low and High are the range of plain ports; 0 means that none is served.
	Low, High int
	// IsDead reports whether a node is known to be dead. If it is nil, no node is.
	IsDead func(stmt.Key) bool
	// Serves reports whether the operator lets an instance have routes. If it is nil, all may.
	Serves func(*appspec.Spec) bool
	// Holders are those of the previous Table.
	Holders Holders
	// CheckProof returns nil if DNS names the owner of a host. If it is nil, no owner has a proof.
	CheckProof func(host string, owner stmt.Key) error
}

// Swarm is the part of the shared state that routes depend on. *crdt.View implements it.
type Swarm interface {
	reach.Claims
	Instances() []appspec.Spec
}

// ReplicaID returns the ID that a replica has as an [ingress.Replica].
func ReplicaID(instance string, p reach.Place) string {
	return instance + "/" + strconv.Itoa(p.Slot) + "/" + p.Node.String()
}

// ParseReplicaID parses the result of ReplicaID.
func ParseReplicaID(id string) (instance string, p reach.Place, err error) {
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

// Table is what an ingress serves, and why.
type Table struct {
	ingress.Desired
	Problems []string              // the conflicts that prevent other routes
	Holders  Holders               // for the next Config
	Proofs   map[stmt.Key][]string // the hosts for which each owner needs a proof
	OwnHosts map[string]stmt.Key   // the owners of the own domains that are served, by host
	// UnderWildcard are the hosts that have only paths, and get the rest from their owner's wildcard.
	UnderWildcard map[string]bool
	// Names has the state of each instance's own domains and names under Config.Domains, by its ID.
	Names map[string][]api.Site
}

// BuildTable decides which instance gets each name and port.
func BuildTable(s Swarm, c Config) Table {
	b := builder{c: c, s: s, names: map[string][]claim{}, ports: map[ingress.Port][]claim{}, out: Table{
		Desired: ingress.Desired{Sites: map[string]ingress.Service{}, Ports: map[ingress.Port]ingress.Service{}},
		Holders: Holders{}, Proofs: map[stmt.Key][]string{}, OwnHosts: map[string]stmt.Key{}, Names: map[string][]api.Site{},
		UnderWildcard: map[string]bool{},
	}}
	specs := slices.Clone(s.Instances())
	slices.SortFunc(specs, func(x, y appspec.Spec) int {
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
	b.assignNames()
	b.extendWildcards()
	b.assignPorts()
	return b.out
}

type builder struct {
	c     Config
	s     Swarm
	out   Table
	names map[string][]claim // by host, in the order of the instances
	ports map[ingress.Port][]claim
}

// app is an instance that the ingress may serve.
type app struct {
	spec        *appspec.Spec // see reach.AsServed
	replicas    []ingress.Replica
	isChanging  bool
	isReady     bool
	isOperators bool
}

func (a *app) isStopped() bool { return a.spec.Phase == appspec.PhaseStopped || a.spec.Replicas == 0 }

func (a *app) siteService(port int) ingress.Service {
	s := ingress.Service{Port: port, Replicas: a.replicas, Changing: a.isChanging, Sleeps: a.spec.Sleeps(), Owner: a.spec.Owner.String(), Instance: a.spec.ID,
		Sticky: reach.IsSticky(a.spec, reach.Port{Number: port, Proto: "tcp"}), PreferHTTPS: a.spec.Labels[sitepass.Label] != ""}
	if a.spec.IsConfidential() {
		s.Port, s.PassThrough = reach.SiteTLSPort, true
		if a.isOperators {
			s.Owner = "" // no limit on names
		}
	}
	return s
}

func (b *builder) ownerPriority(owner stmt.Key) int {
	if i := slices.Index(b.c.PriorityOwners, owner); i >= 0 {
		return i
	}
	return len(b.c.PriorityOwners)
}

// addInstance adds an instance's claims. isUnique reports whether its name is unique for its owner.
func (b *builder) addInstance(spec *appspec.Spec, isUnique bool) {
	signed := spec.Domains
	spec = new(reach.AsServed(b.s, *spec))
	if len(reach.PublicPorts(spec)) == 0 && len(spec.Domains) == 0 {
		return
	}
	a := &app{
		spec: spec, replicas: b.backendReplicas(spec), isChanging: reach.IsChanging(b.s, *spec), isOperators: slices.Contains(b.c.PriorityOwners, spec.Owner),
	}
	if b.c.Serves != nil && !b.c.Serves(spec) {
		for _, r := range a.replicas {
			b.out.Barred = append(b.out.Barred, r.ID)
		}
		return
	}
	a.isReady = slices.ContainsFunc(a.replicas, func(r ingress.Replica) bool { return !r.NotReady && !r.Gone })
	if site, hasSite := reach.SitePort(spec); hasSite && spec.Name != "" {
		b.addSite(a, site.Number, isUnique)
	}
	b.addDomains(a, domain.Rules(signed))
	for _, inner := range reach.RawPorts(spec) {
		if p := reach.ServedAs(spec, inner); p.Number >= b.c.Low && p.Number <= b.c.High {
			at := ingress.Port{Network: p.Proto, Number: p.Number}
			b.ports[at] = append(b.ports[at], claim{app: a, rule: domain.Rule{Port: inner.Number}})
		}
	}
}

// addSite adds the names that the ingress gives.
func (b *builder) addSite(a *app, port int, isUnique bool) {
	owned := a.spec.Name + "." + names.Label(a.spec.Owner)
	isHolder := b.c.Holders[owned].Instance == a.spec.ID
	if !isUnique && !isHolder {
		b.addProblem("%s: two instances of its owner have that name", a.spec.Name)
		return
	}
	b.recordHolder(owned, a, isHolder)
	for _, zone := range b.c.Zones {
		b.out.Sites[owned+"."+zone] = a.siteService(port)
	}
	for _, shared := range b.c.Domains {
		host := a.spec.Name + "." + shared
		b.names[host] = append(b.names[host], claim{app: a, rule: domain.Rule{Host: host}})
		if slices.Contains(b.c.Zones, shared) {
			b.noteName(claim{app: a, rule: domain.Rule{Host: owned + "." + shared}}, api.SiteServed, "")
		}
	}
}

func (b *builder) assignPorts() {
	for _, at := range slices.SortedFunc(maps.Keys(b.ports), func(x, y ingress.Port) int {
		return cmp.Or(cmp.Compare(x.Number, y.Number), cmp.Compare(x.Network, y.Network))
	}) {
		key := reach.Port{Number: at.Number, Proto: at.Network}.String()
		winner := b.chooseWinner(key, b.ports[at], func(c claim) bool { return c.spec.ID == b.c.Holders[key].Instance })
		b.out.Ports[at] = ingress.Service{Port: winner.rule.Port, Replicas: winner.replicas, Changing: winner.isChanging, Sleeps: winner.spec.Sleeps()}
		for _, c := range b.ports[at] {
			if c != winner {
				b.addProblem("%s of %s: another instance has that port", key, c.spec.Name)
			}
		}
	}
}

// backendReplicas returns the ready replicas, followed by the others: a replica may miss a health
// check while it works on a long request. Clients see only the slot, which does not reveal the
// host.
func (b *builder) backendReplicas(spec *appspec.Spec) (out []ingress.Replica) {
	add := func(places []reach.Place, resting bool) {
		for _, p := range places {
			out = append(out, ingress.Replica{ID: ReplicaID(spec.ID, p), Gone: b.c.IsDead != nil && b.c.IsDead(p.Node),
				NotReady: resting, Tag: strconv.Itoa(p.Slot), Run: reach.StartedAt(b.s, *spec, p)})
		}
	}
	add(reach.Serving(b.s, *spec), false)
	add(reach.NotServing(b.s, *spec), true)
	return out
}

// maxProblems limits the number of reported conflicts.
const maxProblems = 64

func (b *builder) addProblem(format string, args ...any) {
	if len(b.out.Problems) < maxProblems {
		b.out.Problems = append(b.out.Problems, fmt.Sprintf(format, args...))
	}
}
