package client

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// KindHosts marks the notes and warnings about the nodes that may run an instance.
const KindHosts progress.Kind = "hosts"

// The words of Hosts that are neither a node nor a key.
const (
	AnyHost  = "any"
	OwnHosts = "me" // the nodes that the owner vouches for
)

// Hosts names the nodes that may run an instance: nodes as in MatchNode, the peer IDs of keys that
// vouch for nodes, OwnHosts, or only AnyHost. nil means no choice.
type Hosts []string

// ParseHosts parses a list that is separated by commas.
func ParseHosts(text string) (h Hosts, err error) {
	for word := range strings.SplitSeq(text, ",") {
		if word = strings.TrimSpace(word); word == "" || word[0] == '-' {
			return nil, fmt.Errorf("%q is not a list of nodes and keys, such as berlin,paris, or %s", text, AnyHost)
		} else if !slices.Contains(h, word) {
			h = append(h, word)
		}
	}
	switch {
	case len(h) > 1 && slices.Contains(h, AnyHost):
		return nil, fmt.Errorf("%s cannot be combined with other hosts", AnyHost)
	case len(h) > crdt.MaxHosts:
		return nil, fmt.Errorf("%d hosts are named, and the limit is %d; vouch for them with form node vouch, and name %s", len(h), crdt.MaxHosts, OwnHosts)
	}
	return h, nil
}

// hostChoice is Hosts with the names looked up. Its zero value changes nothing.
type hostChoice struct {
	keys  []stmt.Key
	isAny bool
}

func (h hostChoice) isMade() bool { return h.isAny || len(h.keys) > 0 }

// apply writes the choice into a spec, with the label that keeps the instance off older nodes.
func (h hostChoice) apply(s *crdt.Spec) {
	if !h.isMade() {
		return
	}
	edit := Edits{Drop: []string{plan.HostsLabel}}
	if !h.isAny {
		edit.Set = map[string]string{plan.HostsLabel: plan.HostsNamed}
	}
	s.Operators, s.AnyHost, s.Labels = h.keys, h.isAny, edit.ApplyTo(s.Labels)
}

// hostList is the nodes of the swarm, with the vouches that count for one spec.
type hostList struct {
	spec  crdt.Spec // with verified Vouches
	nodes []api.Node
}

// listHosts trusts the connected node about which nodes exist, but not about who has vouched for them.
func (c *Client) listHosts(ctx context.Context, s crdt.Spec) (l hostList, err error) {
	if l.nodes, err = c.API().Nodes(ctx); err != nil {
		return l, err
	}
	if slices.ContainsFunc(l.nodes, func(n api.Node) bool { return plan.IsInvitedLabel(n.Labels[plan.AcceptLabel]) }) {
		members, err := c.API().Members(ctx)
		if err != nil {
			return l, err
		}
		s.OwnerIsPublic = slices.ContainsFunc(members, func(m api.Member) bool { return m.Key == s.Owner && m.Budget > 0 })
	}
	s.Vouches = nil
	for _, k := range s.Operators {
		if slices.ContainsFunc(l.nodes, func(n api.Node) bool { return n.Key == k }) {
			continue // form vouches only with owners' keys
		}
		vouches, err := c.VouchesBy(ctx, k)
		if err != nil {
			return l, err
		}
		s.Vouches = append(s.Vouches, vouches)
	}
	l.spec = s
	return l, nil
}

// allows reports whether the spec lets a node be a host.
func (l hostList) allows(n api.Node) bool {
	return len(l.spec.Operators) == 0 || l.spec.Names(n.Key, n.Operator)
}

func (l hostList) allowed() []api.Node {
	return slices.DeleteFunc(slices.Clone(l.nodes), func(n api.Node) bool { return !l.allows(n) })
}

func (l hostList) find(k stmt.Key) (api.Node, bool) {
	if at := slices.IndexFunc(l.nodes, func(n api.Node) bool { return n.Key == k }); at >= 0 {
		return l.nodes[at], true
	}
	return api.Node{Key: k}, false
}

// PinHosts replaces the names of nodes by their peer IDs, which no other node can take.
func (c *Client) PinHosts(ctx context.Context, h Hosts) (Hosts, error) {
	out := slices.Clone(h)
	for at, word := range h {
		if _, err := stmt.ParseKey(word); err != nil && word != AnyHost && word != OwnHosts {
			n, err := c.FindNode(ctx, word)
			if err != nil {
				return nil, err
			}
			out[at] = n.Key.String()
		}
	}
	return out, nil
}

// resolveHosts looks names up, first among the keys in has: a stranger's node may have the name of a
// present host. g is the instance's grant, or nil.
func (c *Client) resolveHosts(ctx context.Context, h Hosts, has []stmt.Key, g *crdt.Grant) (out hostChoice, err error) {
	if len(h) == 0 || h[0] == AnyHost {
		return hostChoice{isAny: len(h) > 0}, nil
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return out, err
	}
	present := slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool { return !slices.Contains(has, n.Key) })
	for _, word := range h {
		key, err := stmt.ParseKey(word)
		if word == OwnHosts {
			key, err = c.Owner()
		} else if err != nil {
			var n api.Node
			if n, err = MatchNode(present, word); err != nil {
				n, err = MatchNode(nodes, word)
			}
			if key = n.Key; err == nil && isProtected(g) {
				err = c.requireUnforgeable(word, n)
			}
		}
		if err != nil {
			return out, err
		}
		if !slices.Contains(out.keys, key) {
			out.keys = append(out.keys, key)
		}
	}
	slices.SortFunc(out.keys, stmt.Key.Compare)
	return out, nil
}

// checkHosts fails unless at least one named host could run a spec. It names the others in warnings.
func (c *Client) checkHosts(ctx context.Context, l hostList) error {
	s := l.spec
	if len(s.Operators) == 0 {
		return nil
	}
	var able, problems []string
	e := usererr.Errorf(api.ExitFailed, "none of the hosts of %s can run it; nothing was changed", s.Name)
	for _, vouches := range s.Vouches {
		if slices.ContainsFunc(vouches.List, func(v crdt.Vouch) bool { _, exists := l.find(v.Node); return exists && !v.Withdrawn }) {
			continue
		}
		if vouches.By == s.Owner {
			problems = append(problems, "you vouch for no node")
			e.Hint("to vouch for one: form node vouch NODE")
		} else {
			problems = append(problems, vouches.By.String()+" is no node of this network, and vouches for none")
		}
	}
	for _, n := range l.allowed() {
		name := c.NodeName(ctx, n.Key)
		if why := whyIneligible(s, n); why != "" {
			problems = append(problems, name+": "+why)
		} else if name != n.Key.Short() {
			able = append(able, name+" ("+n.Key.Short()+")")
		} else {
			able = append(able, name)
		}
	}
	if len(able) == 0 {
		e.Text += "\n  " + strings.Join(problems, "\n  ")
		return e.Hint("name other hosts with --on; to list the nodes: form node ls")
	}
	progress.Note(ctx, KindHosts, "hosts of %s: %s", s.Name, strings.Join(able, ", "))
	for _, text := range problems {
		progress.Warn(ctx, KindHosts, "not all hosts of %s can run it now: %s", s.Name, text)
	}
	return nil
}

// checkExposure deals with an instance that has secrets or volumes, and whose owner has not chosen hosts.
// It warns if other operators have nodes. In a public network it refuses a change that adds such data.
func (c *Client) checkExposure(ctx context.Context, s crdt.Spec, what string, adds bool, flagOf string) error {
	if what == "" || len(s.Operators) > 0 || s.AnyHost {
		return nil
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return err
	}
	advice := fmt.Sprintf("name the nodes that you trust: %s --on NODE,…; or accept every node: --on %s", flagOf, AnyHost)
	if self.Network.Public && adds {
		return usererr.Errorf(api.ExitUsage, "%s names no hosts, and in a public network any stranger's node could read its %s; nothing was changed", s.Name, what).
			Hint("%s", advice).Hint("to list the nodes: form node ls; to set a default: form kit init --yes --on NODE,…")
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	var names []string
	for _, n := range c.foreignNodes(nodes, s, self.Network.Public || self.Network.Open) {
		names = append(names, c.NodeName(ctx, n.Key))
	}
	if len(names) > maxShownNodes {
		names = append(names[:maxShownNodes], fmt.Sprintf("and %d more", len(names)-maxShownNodes))
	}
	if len(names) > 0 {
		progress.Warn(ctx, KindHosts, "%s names no hosts, so nodes of other operators may run it and read its %s: %s\nhint: %s", s.Name, what, strings.Join(names, ", "), advice)
	}
	return nil
}

const maxShownNodes = 5

// foreignNodes returns the nodes that would run s, and that its owner does not operate. A node that
// names no operator counts as the owner's if the owner operates another node of a private network.
func (c *Client) foreignNodes(nodes []api.Node, s crdt.Spec, amongStrangers bool) []api.Node {
	isOwn := func(n api.Node) bool {
		return n.Self && c.IsLocal() || n.Operator == s.Owner || slices.Contains(n.Operators, s.Owner) || plan.IsOperatorIn(n.Labels, s.Owner) ||
			slices.ContainsFunc(n.Vouches, func(v api.Vouch) bool { return v.By == s.Owner })
	}
	ownsUnnamed := !amongStrangers && slices.ContainsFunc(nodes, isOwn)
	return slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool {
		return isOwn(n) || ownsUnnamed && len(n.Operators) == 0 && !plan.HasOperators(n.Labels) && n.Operator.IsZero() || !plan.Welcomes(n.Labels, &s)
	})
}

// privateData names what an instance's hosts could read besides its pack, or is "".
func privateData(hasSecrets, hasVolumes bool) string {
	switch {
	case hasSecrets && hasVolumes:
		return "secrets and volumes"
	case hasSecrets:
		return "secrets"
	case hasVolumes:
		return "volumes"
	}
	return ""
}

func hasVolumes(s crdt.Spec) bool { return s.Labels[plan.VolumesLabel] == plan.VolumesKept }
