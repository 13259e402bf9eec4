package scenario

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"
)

// Span is a duration, or a range to draw one from: "20s", "5s..20s".
type Span struct{ Min, Max time.Duration }

// maxDuration limits a time in a scenario to half a year, which churn needs.
const maxDuration = 183 * 24 * time.Hour

// UnmarshalYAML parses a Span.
func (s *Span) UnmarshalYAML(n *yaml.Node) error {
	lo, hi, isRange := strings.Cut(n.Value, "..")
	if !isRange {
		hi = lo
	}
	var err error
	if s.Min, err = time.ParseDuration(lo); err == nil {
		s.Max, err = time.ParseDuration(hi)
	}
	if err != nil || s.Min > s.Max || max(s.Min.Abs(), s.Max.Abs()) > maxDuration {
		return errorAt(n, "%q is not a time or a range of times such as 20s or 5s..20s, at most %v", n.Value, maxDuration)
	}
	return nil
}

// Count is a number, or a number per node: "12", "1.5/node".
type Count struct {
	N       int
	PerNode float64
}

// The limits of a Count.
const (
	maxCount        = 100_000
	maxCountPerNode = 100
)

// Of returns the count for a swarm of this many nodes.
func (c Count) Of(nodes int) int { return c.N + int(math.Round(c.PerNode*float64(nodes))) }

// UnmarshalYAML parses a Count.
func (c *Count) UnmarshalYAML(n *yaml.Node) error {
	var err error
	if per, ok := strings.CutSuffix(n.Value, "/node"); ok {
		c.PerNode, err = strconv.ParseFloat(per, 64)
	} else {
		c.N, err = strconv.Atoi(n.Value)
	}
	if err != nil || c.N < 0 || c.N > maxCount || !(c.PerNode >= 0 && c.PerNode <= maxCountPerNode) {
		return errorAt(n, "%q is not a count such as 12 (at most %d) or 1.5/node (at most %d)", n.Value, maxCount, maxCountPerNode)
	}
	return nil
}

// Pick selects the node of a step: a number, or a class from which one node is drawn when the step
// happens.
type Pick string

// The classes of nodes.
const (
	Any     Pick = "any"     // all nodes
	Up      Pick = "up"      // whose daemon runs
	Down    Pick = "down"    // whose daemon does not
	Running Pick = "running" // like Serving three times in four, else Any
	Serving Pick = "serving" // honest nodes that run a replica
	Clogged Pick = "clogged"
	Drained Pick = "drained"
	Honest  Pick = "honest" // nodes that are up and do not lie
	Each    Pick = "each"   // every node, in random order
)

// The roles of nodes in the site of Workload.Site.
const (
	First   Pick = "first" // has founded the network
	Ingress Pick = "ingress"
	Holder  Pick = "holder"
	Standby Pick = "standby"
	Witness Pick = "witness"
)

var (
	roles = []Pick{First, Ingress, Holder, Standby, Witness}
	picks = append([]Pick{Any, Up, Down, Running, Serving, Clogged, Drained, Honest, Each}, roles...)
)

// IsRole reports whether p needs Workload.Site.
func (p Pick) IsRole() bool { return slices.Contains(roles, p) }

// Number returns the node's number, if p is one.
func (p Pick) Number() (int, bool) {
	n, err := strconv.Atoi(string(p))
	return n, err == nil
}

// UnmarshalYAML parses a Pick.
func (p *Pick) UnmarshalYAML(n *yaml.Node) error {
	*p = Pick(n.Value)
	if i, ok := p.Number(); ok && i >= 0 && i < MinNodes || slices.Contains(picks, *p) {
		return nil
	}
	return errorAt(n, "%q is not a node: use 0 to %d, or one of %v", n.Value, MinNodes-1, picks)
}

func errorAt(n *yaml.Node, format string, args ...any) error {
	err := yaml.NewLoadError(yaml.ConstructorStage, fmt.Sprintf(format, args...), yaml.Mark{Line: n.Line, Column: n.Column}, nil)
	return &yaml.LoadErrors{Errors: []*yaml.LoadError{err}} // the decoder would wrap any other error
}
