package plan

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
)

// Terms are what an operator allows on its node. The node publishes them as labels, so that other nodes
// do not wait for it in vain, and owners can read why. It enforces them itself.
type Terms struct {
	// Reserve is the capacity that only the operators' instances may use. Its CPUs are cores.
	Reserve crdt.Resources
	// PerOwner limits each other owner, with its copies. Zero fields are unlimited; Instances is unused.
	PerOwner  stmt.Quota
	Operators []stmt.Key
	Refusals  []Refusal // the first MaxPublishedRefusals are published
	Contact   string
}

// Refusal is an operator's decision not to run or serve one instance, or else all of an owner's.
type Refusal struct {
	Owner    stmt.Key `json:"owner"`
	Instance string   `json:"instance,omitempty"`
	Reason   string   `json:"reason,omitempty"`
}

// Covers reports whether r refuses s.
func (r Refusal) Covers(s *appspec.Spec) bool {
	return r.Instance == s.ID || r.Instance == "" && r.Owner == s.Owner
}

// Limits that keep Terms within a node record.
const (
	MaxPublishedRefusals = 16
	MaxRefusalReason     = 120 // bytes
	MaxContact           = 120 // bytes
)

// The labels of Terms.
const (
	// contactLabel tells how to reach the node's operator.
	contactLabel = "formd.contact"
	// limitsLabel has the fields of Reserve and PerOwner as seven numbers, separated by commas.
	limitsLabel = "formd.limits"
	// operatorsLabel lists the owners to which the limits do not apply, like AcceptLabel.
	operatorsLabel = "formd.operators"
	// refusesLabel is the number of published refusals. Each has a label with the reason, whose name is
	// this one, a dot, and the first 16 characters of the instance's ID or of the owner's key in hex.
	refusesLabel = "formd.refuses"
)

// Labels returns the node labels that publish t.
func (t Terms) Labels() map[string]string {
	out := map[string]string{}
	if t.Contact != "" {
		out[contactLabel] = t.Contact
	}
	if r, q := t.Reserve, t.PerOwner; r != (crdt.Resources{}) || q != (stmt.Quota{}) {
		out[limitsLabel] = fmt.Sprintf("%d,%d,%d,%d,%d,%d,%d", r.CPUs, r.Memory, r.Disk, q.Replicas, q.CPUs, q.Memory, q.Disk)
	}
	if len(t.Operators) > 0 {
		out[operatorsLabel] = AcceptLabelOf(false, t.Operators)
	}
	for i, r := range t.Refusals[:min(len(t.Refusals), MaxPublishedRefusals)] {
		out[refusesLabel], out[refusalLabel(r.Owner, r.Instance)] = strconv.Itoa(i+1), r.Reason
	}
	return out
}

func refusalLabel(owner stmt.Key, instance string) string {
	if instance == "" {
		return refusesLabel + "." + hex.EncodeToString(owner[:8])
	}
	return refusesLabel + "." + instance[:min(len(instance), 16)]
}

// RefusalIn returns the reason, which may be empty, for which a node with these labels refuses s.
func RefusalIn(labels map[string]string, s *appspec.Spec) (reason string, refused bool) {
	if labels[refusesLabel] == "" {
		return "", false
	}
	if reason, refused = labels[refusalLabel(s.Owner, s.ID)]; !refused {
		reason, refused = labels[refusalLabel(s.Owner, "")]
	}
	return printable(reason, MaxRefusalReason), refused
}

// ContactIn returns the Contact of a node with these labels.
func ContactIn(labels map[string]string) string { return printable(labels[contactLabel], MaxContact) }

// printable shortens a stranger's text to limit bytes, and replaces what could control a terminal.
func printable(text string, limit int) string {
	return clip.Printable(strings.ToValidUTF8(text[:min(len(text), limit)], ""))
}

// HasOperators reports whether a node with these labels publishes any Operators.
func HasOperators(labels map[string]string) bool { return labels[operatorsLabel] != "" }

// IsOperatorIn reports whether owner is one of them.
func IsOperatorIn(labels map[string]string, owner stmt.Key) bool {
	return HasOperators(labels) && LabelAccepts(labels[operatorsLabel], owner)
}

// ServesSite reports whether an ingress with these labels leads visitors to s. Older ones serve all.
func ServesSite(labels map[string]string, s *appspec.Spec) bool {
	_, refused := RefusalIn(labels, s)
	return labels[HostsLabel] != HostsNamed || Welcomes(labels, s) || !refused && IsOperatorIn(labels, s.Owner)
}

// Welcomes reports whether a node with these labels accepts the owner of s, and does not refuse s.
func Welcomes(labels map[string]string, s *appspec.Spec) bool {
	_, refused := RefusalIn(labels, s)
	return !refused && acceptsOwnerOf(labels[AcceptLabel], s)
}

// LimitsIn returns the Reserve and PerOwner of a node with these labels. Malformed ones limit nothing.
func LimitsIn(labels map[string]string) (reserve crdt.Resources, perOwner stmt.Quota) {
	var n [7]uint64
	rest := labels[limitsLabel]
	for i := range n {
		var word string
		word, rest, _ = strings.Cut(rest, ",")
		number, err := strconv.ParseUint(word, 10, 56)
		if err != nil {
			return reserve, perOwner
		}
		n[i] = number
	}
	return crdt.Resources{CPUs: int(n[0]), Memory: n[1], Disk: n[2]}, stmt.Quota{Replicas: int(n[3]), CPUs: int(n[4]), Memory: n[5], Disk: n[6]}
}

func hasLimits(n crdt.Node) bool { return n.Labels[limitsLabel] != "" }

// refusalOf asks this node's operator about s. The node's labels may lack some refusals.
func (p *planner) refusalOf(s *appspec.Spec) (reason string, refused bool) {
	if p.Refuses == nil {
		return "", false
	}
	return p.Refuses(s)
}

// ownerShares is what each owner uses on one node.
type ownerShares map[stmt.Key]stmt.Quota

// add counts a replica, or a copy if r has no memory.
func (o ownerShares) add(owner stmt.Key, r crdt.Resources) { o[owner] = withResources(o[owner], r) }

func withResources(q stmt.Quota, r crdt.Resources) stmt.Quota {
	if r.Memory > 0 {
		q.Replicas++
	}
	q.CPUs, q.Memory, q.Disk = q.CPUs+r.CPUs, q.Memory+r.Memory, q.Disk+r.Disk
	return q
}

// sharesByNode returns the shares on every node that has limits.
func (w World) sharesByNode() map[stmt.Key]ownerShares {
	out := map[stmt.Key]ownerShares{}
	for _, n := range w.Nodes {
		if hasLimits(n) {
			out[n.Key] = ownerShares{}
		}
	}
	for i := 0; i < len(w.Instances) && len(out) > 0; i++ {
		s := &w.Instances[i]
		w.eachUse(s, func(node stmt.Key, r crdt.Resources) {
			if shares := out[node]; shares != nil {
				shares.add(s.Owner, withBorrowed(s, r))
			}
		})
	}
	return out
}

// limitReason explains why the limits of n leave no room for need more of an instance. It is empty if
// they do.
func (w World) limitReason(n *crdt.Node, s *appspec.Spec, need crdt.Resources) string {
	if !hasLimits(*n) {
		return ""
	}
	if w.shares == nil {
		w.shares = w.sharesByNode()
	}
	return exceededTerm(n, w.shares[n.Key], s.Owner, withBorrowed(s, need))
}

// limitReason is like World.limitReason, but counts this node's own reservations. The VM replaced does
// not count.
func (p *planner) limitReason(n *crdt.Node, s *appspec.Spec, need crdt.Resources, replaced string) string {
	if n.Key != p.Self || !hasLimits(*n) {
		return p.World.limitReason(n, s, need)
	}
	shares := ownerShares{}
	for id, r := range p.reserved { // any order: sums
		instance, _, _ := strings.Cut(id, "-")
		owner := p.VMs[id].Owner
		if s := p.World.findSpec(instance); s != nil {
			owner, r = s.Owner, withBorrowed(s, r)
		}
		if id != replaced {
			shares.add(owner, r)
		}
	}
	return exceededTerm(n, shares, s.Owner, withBorrowed(s, need))
}

// exceededTerm checks only the resources of which need has any, so that a copy is not refused for memory.
func exceededTerm(n *crdt.Node, shares ownerShares, owner stmt.Key, need crdt.Resources) string {
	if IsOperatorIn(n.Labels, owner) {
		return ""
	}
	reserve, perOwner := LimitsIn(n.Labels)
	own, others := withResources(shares[owner], need), need
	for k, q := range shares { // any order: sums
		if !IsOperatorIn(n.Labels, k) {
			others = addResources(others, crdt.Resources{CPUs: q.CPUs, Memory: q.Memory, Disk: q.Disk})
		}
	}
	if need.Memory == 0 {
		own.Replicas, own.CPUs, own.Memory, reserve.CPUs, reserve.Memory = 0, 0, 0, 0, 0
	}
	if need.Disk == 0 {
		own.Disk, reserve.Disk = 0, 0
	}
	switch limit := exceededLimit(own, perOwner); {
	case limit != "":
		return "its operator allows one owner " + limit
	case reserve.CPUs > 0 && others.CPUs > (n.Total.CPUs-reserve.CPUs)*CPUOvercommit:
		return "its other CPUs are reserved for its operator"
	case reserve.Memory > 0 && others.Memory+reserve.Memory > n.Total.Memory:
		return "its other memory is reserved for its operator"
	case reserve.Disk > 0 && others.Disk+reserve.Disk > n.Total.Disk:
		return "its other disk space is reserved for its operator"
	}
	return ""
}

// hasRoom reports whether n has room for another replica of s, within its operator's limits.
func (p *planner) hasRoom(n *crdt.Node, s *appspec.Spec) bool {
	return noRoomReason(n, p.usedBy(n.Key), s) == "" && p.limitReason(n, s, place.Need(*s), "") == ""
}
