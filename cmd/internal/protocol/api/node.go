package api

import (
	"context"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Node describes one node of the swarm.
type Node struct {
	Key    stmt.Key `json:"key"`
	Name   string   `json:"name"`  // a DNS label that the node chose; not unique, may be empty
	Addrs  []string `json:"addrs"` // multiaddrs that end in /p2p/<key>
	CPUs   int      `json:"cpus"`
	Memory uint64   `json:"memory_bytes"`
	Disk   uint64   `json:"disk_bytes"`
	// FreeMemory and FreeDisk are the capacity that replicas leave. An answering node below the floor may omit them.
	FreeMemory *uint64           `json:"free_memory_bytes,omitempty"`
	FreeDisk   *uint64           `json:"free_disk_bytes,omitempty"`
	Labels     map[string]string `json:"labels"`
	Region     string            `json:"region"`
	Version    string            `json:"version"`
	Features   []string          `json:"features"` // see nodelabel.OwnFeatures; never null
	Accel      string            `json:"accel"`
	Draining   bool              `json:"draining"`
	Restarts   uint64            `json:"restarts"`
	Live       string            `json:"live"` // alive, suspect, dead, unknown; self is alive
	Self       bool              `json:"self"`
	Instances  int               `json:"instances"` // number of its claims
	Copies     int               `json:"copies"`    // number of the copies that it keeps as a standby
	Holds      []string          `json:"holds"`     // CIDs that it stores completely
	// StrangerLimits is zero in a brief list, and for a node below the floor, which may limit no guest.
	StrangerLimits StrangerLimits `json:"stranger_limits,omitzero"`
	// Operator is the key that the root key assigned the node to, or zero.
	Operator stmt.Key `json:"operator,omitzero"`
	// Operators are the keys that may remove the node from the network. OperatorsStatement is the
	// raw statement in which the node names them.
	Operators          []stmt.Key `json:"operators"`
	OperatorsStatement []byte     `json:"operated,omitempty"`
	// Equivocations are the proven cases in which the node signed two different statements for one
	// version. Either two hosts use its key, or the node is dishonest.
	Equivocations []Equivocation `json:"equivocations"`
	// Twin is the multiaddr of a second host with the node's key, or "?" if that is unknown.
	Twin string `json:"twin,omitempty"`
	// Contact tells how to reach the node's operator, in the operator's words.
	Contact string `json:"contact,omitempty"`
	// Vouches has at most 16 of the vouches for the node, those of the caller's session first.
	Vouches []Vouch `json:"vouches,omitempty"`
}

// NodeFromRecord is the only conversion from a node record to the API's type. To show a new field of
// crdt.Node, add it to Node, copy it here, and describe it in docs/openapi.yaml.
func NodeFromRecord(n crdt.Node, network stmt.NetworkID) Node {
	out := Node{
		Key: n.Key, Name: n.Name, Addrs: append([]string{}, n.Addrs...),
		CPUs: n.Total.CPUs, Memory: n.Total.Memory, Disk: n.Total.Disk,
		Labels: map[string]string{}, Region: n.Region, Version: n.Version, Accel: n.Accel,
		Draining: n.Draining, Restarts: n.Restarts, Holds: append([]string{}, n.Holds...),
		Operator: n.Operator, Operators: []stmt.Key{}, Twin: n.Twin, Features: nodelabel.FeaturesOf(n.Labels), Contact: nodelabel.ContactIn(n.Labels),
	}
	maps.Copy(out.Labels, n.Labels)
	out.StrangerLimits = strangerLimitsOf(n.Labels)
	if keys, err := stmt.OperatorsOf(n.Operators, network, n.Key); err == nil {
		out.Operators, out.OperatorsStatement = keys, n.Operators
	}
	return out
}

// describeNode adds to a node's record what the answering node, self, has observed about it.
func (s *server) describeNode(v *crdt.View, n crdt.Node, self stmt.Key) Node {
	out := NodeFromRecord(n, v.Network())
	out.Live, out.Self, out.Instances = s.Placement.Live(n.Key), n.Key == self, len(v.ClaimsBy(n.Key))
	if out.Self {
		out.Live = "alive"
		out.Labels[place.ProtocolLabel] = strconv.Itoa(nodelabel.Protocol) // the record may be from before an upgrade
	}
	out.Equivocations = []Equivocation{}
	for _, e := range s.Statements.Equivocations() {
		if e.Author == n.Key && e.Kind != stmt.KindSpec {
			out.Equivocations = append(out.Equivocations, Equivocation{Kind: string(e.Kind), Epoch: e.Epoch, Seq: e.Seq, FoundAt: e.FoundAt.UTC()})
		}
	}
	if s.FreeCapacity != nil {
		free := s.FreeCapacity(v, n)
		out.FreeMemory, out.FreeDisk = &free.Memory, &free.Disk
	}
	return out
}

// NodeName is one entry of GET /v1/nodes/names, which lists the nodes that have a name.
type NodeName struct {
	Key  stmt.Key `json:"key"`
	Name string   `json:"name"`
}

// Equivocation identifies a version for which a key signed two different statements.
type Equivocation struct {
	Kind    string    `json:"kind"` // node or claim
	Epoch   uint64    `json:"epoch"`
	Seq     uint64    `json:"seq"`
	FoundAt time.Time `json:"found_at"` // by the answering node's clock
}

func (s *server) handleNode(r *http.Request) (any, error) {
	c := CallerOf(r.Context())
	self := s.Host.Self(c)
	if n, ok := s.State.View().Node(self.Node.Key); ok {
		self.Node = s.describeNode(s.State.View(), n, self.Node.Key)
		self.Node.Copies, self.Node.Vouches = countStandbyCopies(s.State.View())[n.Key], vouchesByNode(s.State.View(), c.Owner)[n.Key]
	}
	self.Node.Features = strings.Split(nodelabel.OwnFeatures, ",") // the record may be missing, or from before an upgrade
	self.LimitedKey = c.Limited
	if !c.Local && !c.Limited {
		self.API, self.DataDir = "", ""
	}
	return self, nil
}

func (s *server) handleNodes(r *http.Request) (any, error) {
	v, self := s.State.View(), s.Host.Self(CallerOf(r.Context())).Node.Key
	if owner := r.URL.Query().Get("entries"); owner != "" {
		return s.listEntryNodes(v, self, owner), nil
	}
	out, copies, vouches := []Node{}, countStandbyCopies(v), vouchesByNode(v, CallerOf(r.Context()).Owner)
	brief := r.URL.Query().Get("brief") == "true"
	if brief {
		vouches = nil
	}
	for _, n := range v.Nodes() {
		if brief {
			n = withoutDetails(n)
		}
		node := s.describeNode(v, n, self)
		node.Copies, node.Vouches = copies[n.Key], vouches[n.Key]
		out = append(out, node)
	}
	return out, nil
}

// maxEntryNodes keeps the answer that every command of form asks for small in a large swarm.
const maxEntryNodes = 32

// listEntryNodes prefers this node and those of an owner.
func (s *server) listEntryNodes(v *crdt.View, self stmt.Key, owner string) []Node {
	key, _ := stmt.ParseKey(owner) // an owner that is no key has no nodes
	var own, others []crdt.Node
	for _, n := range v.Nodes() {
		if n.Key == self || n.Operator == key && !key.IsZero() && len(own) < maxEntryNodes-1 {
			own = append(own, n)
		} else if len(others) < maxEntryNodes {
			others = append(others, n)
		}
	}
	all := append(own, others...)
	return lists.Map(all[:min(len(all), maxEntryNodes)], func(n crdt.Node) Node {
		n.Holds, n.Labels = nil, nil
		return s.describeNode(v, n, self)
	})
}

// StateLabel is the label of a node whose state log has lost statements. Package attention has its values.
const StateLabel = "formd.state"

// withoutDetails drops the large parts of a record, which no overview shows. The labels stay if they report trouble, a witness
// or a lower protocol number.
func withoutDetails(n crdt.Node) crdt.Node {
	isOlder := place.ProtocolIn(n.Labels) < nodelabel.Protocol
	hasTrouble := nodelabel.Unwritable(n.Labels) || nodelabel.IsShortOfMemory(n.Labels) || n.Labels[StateLabel] != ""
	n.Addrs, n.Holds, n.Operators = nil, nil, nil
	if !isOlder && !hasTrouble && !nodelabel.IsWitness(n.Labels) {
		n.Labels = nil
	}
	return n
}

func (s *server) handleNodeNames(*http.Request) (any, error) {
	out := []NodeName{}
	for _, n := range s.State.View().Nodes() {
		if n.Name != "" {
			out = append(out, NodeName{n.Key, n.Name})
		}
	}
	return out, nil
}

// DescribeAcceptLabel describes, from a node's accept label, whose instances the node runs. The label value
// "any" means every owner that the network admits.
func DescribeAcceptLabel(label string) string {
	switch keys, listed := strings.CutPrefix(label, "keys:"); {
	case nodelabel.AcceptsInvited(label):
		return "invited"
	case !listed:
		return "members"
	case keys == "":
		return "nobody"
	default:
		return "owners " + keys
	}
}

// TwinFix tells what to do about another node's Twin.
const TwinFix = "on the second host: stop formd, run formd guests stop, then give it an empty --data and its own ticket"

// SplitWarning splits a start warning of the form "detail; fix" or "detail (cause; fix)".
func SplitWarning(w string) (detail, fix string) {
	detail, fix, _ = strings.Cut(w, "; ")
	if strings.Count(detail, "(") > strings.Count(detail, ")") && strings.HasSuffix(fix, ")") {
		return detail + ")", strings.TrimSuffix(fix, ")")
	}
	return detail, fix
}

// handleWhatIf answers from public statements and this node's probes, which every member can read.
func (s *server) handleWhatIf(r *http.Request, node stmt.Key) (any, error) {
	s.forecasts.Lock()
	defer s.forecasts.Unlock()
	v := s.State.View()
	switch _, known := v.Node(node); {
	case r.Context().Err() != nil:
		return nil, r.Context().Err()
	case !known:
		return nil, Problemf(ExitNotFound, "no node %s in the swarm", node).WithHint("to list the nodes: form node ls")
	case s.World == nil:
		return nil, Problemf(ExitNotFound, "this node makes no forecasts")
	}
	return explain.ForecastDeath(s.World(v), node), nil
}

// WhatIf returns what the death of a node would cause.
func (c *Client) WhatIf(ctx context.Context, node stmt.Key) (explain.Forecast, error) {
	return get[explain.Forecast](ctx, c, "/v1/nodes/"+node.String()+"/what-if")
}
