package nodelabel

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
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
	// operatorsLabel lists the owners to which the limits do not apply, like Accept.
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
		out[operatorsLabel] = AcceptOf(false, t.Operators)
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
	return ClipText(reason, MaxRefusalReason), refused
}

// ContactIn returns the Contact of a node with these labels.
func ContactIn(labels map[string]string) string { return ClipText(labels[contactLabel], MaxContact) }

// ClipText shortens a stranger's text to limit bytes, and replaces what could control a terminal.
func ClipText(text string, limit int) string {
	return clip.Printable(strings.ToValidUTF8(text[:min(len(text), limit)], ""))
}

// HasOperators reports whether a node with these labels publishes any Operators.
func HasOperators(labels map[string]string) bool { return labels[operatorsLabel] != "" }

// IsOperatorIn reports whether owner is one of them.
func IsOperatorIn(labels map[string]string, owner stmt.Key) bool {
	return HasOperators(labels) && Accepts(labels[operatorsLabel], owner)
}

// ServesSite reports whether an ingress with these labels leads visitors to s.
func ServesSite(labels map[string]string, s *appspec.Spec) bool {
	_, refused := RefusalIn(labels, s)
	return labels[Hosts] != HostsNamed || Welcomes(labels, s) || !refused && IsOperatorIn(labels, s.Owner)
}

// Welcomes reports whether a node with these labels accepts the owner of s, and does not refuse s.
func Welcomes(labels map[string]string, s *appspec.Spec) bool {
	_, refused := RefusalIn(labels, s)
	return !refused && AcceptsOwnerOf(labels[Accept], s)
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

// HasLimits reports whether a node publishes a Reserve or a PerOwner.
func HasLimits(n crdt.Node) bool { return n.Labels[limitsLabel] != "" }
