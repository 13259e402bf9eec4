package world

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// World is the part of a view that planning depends on, plus the results of this node's probes.
// This package never modifies its content.
type World struct {
	Instances []appspec.Spec // of admitted owners, sorted by ID
	Nodes     []crdt.Node    // members, sorted by key
	// Show returns a node's name for people. If it is nil, the end of the key is shown.
	Show func(node stmt.Key) string
	// Claims are the valid claims by instance, in any order. They include claims on unknown
	// instances.
	Claims map[string][]crdt.Claim
	// Copies are the parts that nodes publish of the slots' data, by instance; see crdt.View.Copies.
	Copies map[string][]crdt.Claim
	// Stale returns StaleRestarted or StaleReturned if a claim may be out of date, and ""
	// otherwise. nil trusts all claims. It affects only what is displayed; see WithoutStale.
	Stale func(c crdt.Claim) string
	// Ranks is an optional cache, to be kept from one plan to the next.
	Ranks *Ranks
	// Members must change whenever the results of MayRun change.
	Members stmt.ID
	// MayRun reports whether node is a member whose claims count for the spec.
	MayRun func(s *appspec.Spec, node stmt.Key) bool
	// Stranded is crdt.View.Stranded. It may be nil.
	Stranded func(instance string) []crdt.Claim
	// RemovedHosts is crdt.View.RemovedHosts. It may be nil.
	RemovedHosts func(s *appspec.Spec, slot int) []stmt.Key
	// Secrets is crdt.View.Secrets. Only forecasts use it, and it may be nil.
	Secrets func(instance string) []crdt.Secret
	// AmongStrangers is true if anybody can add a node to the network.
	AmongStrangers bool
	// Quota returns the quota of an owner. nil means no quotas.
	Quota func(owner stmt.Key) (q stmt.Quota, bounded bool)
	// Deleted reports whether owner has deleted the instance with this ID. The ID may be that of
	// another owner's instance. nil means no deletions.
	Deleted func(owner stmt.Key, instance string) bool
	// Admitted reports whether the network admits an owner. nil admits all.
	Admitted func(owner stmt.Key) bool
	// Device returns the name that an owner gave to a device key, or "" if it is not that owner's
	// device. It may be nil.
	Device func(owner, key stmt.Key) string
	// Dead maps the nodes that this node has confirmed dead to the time since which they are.
	Dead map[stmt.Key]time.Duration
	// Seen contains the voters that this node has heard from and not confirmed dead, including
	// itself.
	Seen map[stmt.Key]bool

	// Stamped makes WithIndex also compute the digests that Input.Digest needs, at some cost.
	Stamped bool
	// IndexFor, unless it is zero, is the only node that may use the result of WithIndex. Instances that it
	// would never run are then not ranked, so that a flood of them does not delay its decisions.
	IndexFor stmt.Key

	used   map[stmt.Key]crdt.Resources // cache of UsageByNode
	shares map[stmt.Key]OwnerShares    // cache of sharesByNode
	index  *Index
}

// Counted returns w with its resource usage cached, for repeated queries. Instances and Claims must
// not change afterwards.
func (w World) Counted() World {
	w.used, w.shares = w.UsageByNode(), w.sharesByNode()
	return w
}

// WithCaches returns w with the caches that one plan needs, where it lacks them. Instances and Claims must not change
// afterwards.
func (w World) WithCaches() World {
	if w.Ranks == nil {
		w.Ranks = &Ranks{}
	}
	if w.shares == nil {
		w.shares = w.sharesByNode()
	}
	return w
}

// Of builds a World from a view. It includes the claims of self even on unknown instances.
func Of(v *crdt.View, self stmt.Key, dead map[stmt.Key]time.Duration) World {
	w := World{
		Nodes: v.Nodes(), Show: v.ShowNode, Claims: map[string][]crdt.Claim{}, Members: v.Admissions(),
		MayRun: v.MayRun, Quota: v.Quota, Deleted: v.Deleted, Admitted: v.OwnerAllowed, Dead: dead,
	}
	w.Stranded, w.Secrets, w.AmongStrangers = v.Stranded, v.Secrets, v.Open() || v.Public()
	w.RemovedHosts = v.RemovedHosts
	w.Device = func(owner, key stmt.Key) string {
		for _, d := range v.Devices(owner) {
			if d.Key == key {
				return d.Name
			}
		}
		return ""
	}
	for _, s := range v.Instances() {
		if v.OwnerAllowed(s.Owner) {
			w.Instances = append(w.Instances, s)
			w.Claims[s.ID] = v.Claims(s.ID)
			if parts := v.Copies(s.ID); len(parts) > 0 {
				if w.Copies == nil {
					w.Copies = map[string][]crdt.Claim{}
				}
				w.Copies[s.ID] = parts
			}
		}
	}
	for _, c := range v.ClaimsBy(self) {
		if !slices.ContainsFunc(w.Claims[c.Instance], func(o crdt.Claim) bool { return o.Node == self && o.Slot == c.Slot }) {
			w.Claims[c.Instance] = append(slices.Clip(w.Claims[c.Instance]), c)
		}
	}
	return w
}

// Own lists the claims of one node, by instance.
func (w World) Own(self stmt.Key) []crdt.Claim {
	var out []crdt.Claim
	for _, id := range w.claimedBy(self) {
		for _, c := range w.Claims[id] {
			if c.Node == self {
				out = append(out, c)
			}
		}
	}
	return out
}

// claimedBy returns, sorted, the IDs of the instances that k may have claims on.
func (w World) claimedBy(k stmt.Key) []string {
	if w.index == nil {
		return sortedKeys(w.Claims)
	}
	out := slices.Clone(w.index.strays[k])
	for _, i := range w.index.relevant[k] {
		out = append(out, w.Instances[i].ID)
	}
	slices.Sort(out)
	return out
}

// VMDeleted reports whether the VM with this ID belongs to an instance that owner has deleted, so
// that its disks are no longer wanted. owner is the owner that the VM was defined for; no other
// key's deletion counts. The result is false for the zero owner.
func (w World) VMDeleted(vm string, owner stmt.Key) bool {
	if w.Deleted == nil || owner.IsZero() {
		return false
	}
	instance, _, _ := strings.Cut(vm, "-")
	return w.Deleted(owner, instance)
}

// FindSpec returns nil for an unknown instance.
func (w World) FindSpec(id string) *appspec.Spec {
	at, known := slices.BinarySearchFunc(w.Instances, id, func(s appspec.Spec, id string) int { return strings.Compare(s.ID, id) })
	if !known {
		return nil
	}
	return &w.Instances[at]
}

// NodeName returns a node's name for people.
func (w World) NodeName(k stmt.Key) string {
	if w.Show == nil {
		return k.Short()
	}
	return w.Show(k)
}

// IsDead reports whether this node has confirmed k dead.
func (w World) IsDead(k stmt.Key) bool {
	_, dead := w.Dead[k]
	return dead
}

// toCandidate converts a node for package place, as if it were alive and not draining.
func toCandidate(n *crdt.Node) place.Candidate {
	return place.Candidate{
		Key: n.Key, Operator: n.Operator, Total: n.Total, Labels: n.Labels, Region: n.Region, GPU: n.GPU, Alive: true, Unvouched: true,
	}
}

// IneligibleReason explains why n may not run s, whatever its free capacity. It is empty if n may.
// It does not check whether n is dead or draining.
func (w World) IneligibleReason(n *crdt.Node, s *appspec.Spec) string {
	if w.HasLostVouch(s, n.Key) {
		return reasonNoVouch
	}
	if !w.MayRun(s, n.Key) {
		return ReasonNotNamed
	}
	if !w.IsNamed(s, n) {
		return reasonLeaves
	}
	if why, refused := nodelabel.RefusalIn(n.Labels, s); refused {
		return "refuses it" + wording.WithSeparator(": ", why)
	}
	if !nodelabel.AcceptsOwnerOf(n.Labels[nodelabel.Accept], s) {
		return "does not accept this owner's instances"
	}
	if nodelabel.IsWitness(n.Labels) {
		return "is a witness, which only votes"
	}
	if why := hardwareReason(n, s); why != "" {
		return why
	}
	if ok, why := place.Eligible(*s, toCandidate(n)); !ok {
		return why
	}
	return ""
}

func sortedKeys[V any](m map[string]V) []string {
	if len(m) == 0 {
		return nil
	}
	return slices.Sorted(maps.Keys(m))
}

// countHosts returns the number of nodes that are no witnesses.
func (w World) countHosts() int {
	return lists.Count(w.Nodes, func(n crdt.Node) bool { return !nodelabel.IsWitness(n.Labels) })
}

// IsAbsent reports whether a node is dead or no longer known.
func (w World) IsAbsent(k stmt.Key) bool { return w.IsDead(k) || w.NodeRecord(k) == nil }

// IsAvailable reports whether n is neither dead nor draining.
func (w World) IsAvailable(n *crdt.Node) bool { return !w.IsDead(n.Key) && !n.Draining }

// NodeRecord returns nil for a node that is no member.
func (w World) NodeRecord(k stmt.Key) *crdt.Node {
	i, ok := slices.BinarySearchFunc(w.Nodes, k, func(n crdt.Node, k stmt.Key) int { return n.Key.Compare(k) })
	if !ok {
		return nil
	}
	return &w.Nodes[i]
}
