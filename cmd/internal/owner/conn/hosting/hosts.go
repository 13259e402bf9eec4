// Package hosting works out which nodes may run an instance, and which vote for it.
//
// It signs nothing. A node's list of hosts is unsigned; for a confidential instance, see [Verify].
package hosting

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Choice is Hosts with the names looked up. Its zero value changes nothing.
type Choice struct {
	Keys  []stmt.Key
	IsAny bool
}

// IsMade reports whether the owner has chosen hosts, or has allowed any.
func (h Choice) IsMade() bool { return h.IsAny || len(h.Keys) > 0 }

// Apply writes the choice into a spec, with the label that a spec with named hosts requires.
func (h Choice) Apply(s *appspec.Spec) {
	if !h.IsMade() {
		return
	}
	edit := client.Edits{Drop: []string{nodelabel.Hosts}}
	if !h.IsAny {
		edit.Set = map[string]string{nodelabel.Hosts: nodelabel.HostsNamed}
	}
	s.Operators, s.AnyHost, s.Labels = h.Keys, h.IsAny, edit.ApplyTo(s.Labels)
}

// List is the nodes of the swarm, with the vouches that count for one spec.
type List struct {
	Spec  appspec.Spec // with verified Vouches
	Nodes []api.Node
}

// Load trusts the connected node about which nodes exist, but not about who has vouched for them.
func Load(ctx context.Context, c *client.Client, s appspec.Spec) (l List, err error) {
	if l.Nodes, err = c.API().Nodes(ctx); err != nil {
		return l, err
	}
	if slices.ContainsFunc(l.Nodes, func(n api.Node) bool { return nodelabel.AcceptsInvited(n.Labels[nodelabel.Accept]) }) {
		members, err := c.API().Members(ctx)
		if err != nil {
			return l, err
		}
		s.OwnerIsPublic = slices.ContainsFunc(members, func(m api.Member) bool { return m.Key == s.Owner && m.Budget > 0 })
	}
	s.Vouches = nil
	for _, k := range s.Operators {
		if slices.ContainsFunc(l.Nodes, func(n api.Node) bool { return n.Key == k }) {
			continue // form vouches only with owners' keys
		}
		vouches, err := VouchesBy(ctx, c, k)
		if err != nil {
			return l, err
		}
		s.Vouches = append(s.Vouches, vouches)
	}
	l.Spec = s
	return l, nil
}

// Allows reports whether the spec lets a node be a host.
func (l List) Allows(n api.Node) bool {
	return len(l.Spec.Operators) == 0 || l.Spec.Names(n.Key, n.Operator)
}

// Allowed returns the nodes that the list allows.
func (l List) Allowed() []api.Node {
	return slices.DeleteFunc(slices.Clone(l.Nodes), func(n api.Node) bool { return !l.Allows(n) })
}

// Find returns a node. An unknown one has only its key.
func (l List) Find(k stmt.Key) (api.Node, bool) {
	if at := slices.IndexFunc(l.Nodes, func(n api.Node) bool { return n.Key == k }); at >= 0 {
		return l.Nodes[at], true
	}
	return api.Node{Key: k}, false
}

// Pin replaces the names of nodes by their peer IDs, which no other node can take.
func Pin(ctx context.Context, c *client.Client, h client.Hosts) (client.Hosts, error) {
	out := slices.Clone(h)
	for at, word := range h {
		if _, err := stmt.ParseKey(word); err != nil && word != client.AnyHost && word != client.OwnHosts {
			n, err := c.FindNode(ctx, word)
			if err != nil {
				return nil, err
			}
			out[at] = n.Key.String()
		}
	}
	return out, nil
}

// Resolve looks names up, first among the keys in has: a stranger's node may have the name of a
// present host. g is the instance's grant, or nil.
func Resolve(ctx context.Context, c *client.Client, h client.Hosts, has []stmt.Key, g *appspec.Grant) (out Choice, err error) {
	if len(h) == 0 || h[0] == client.AnyHost {
		return Choice{IsAny: len(h) > 0}, nil
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return out, err
	}
	present := slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool { return !slices.Contains(has, n.Key) })
	for _, word := range h {
		key, err := stmt.ParseKey(word)
		if word == client.OwnHosts {
			key, err = c.Owner()
		} else if err != nil {
			var n api.Node
			if n, err = client.MatchNode(present, word); err != nil {
				n, err = client.MatchNode(nodes, word)
			} else if heir, ok := lists.Find(nodes, func(o api.Node) bool { return o.Name == word && o.Key != n.Key && o.Live != "dead" }); ok && n.Live == "dead" {
				// Any node can take a name, so the owner must choose.
				progress.Warn(ctx, client.KindHosts, "two nodes have the name %s: it means the present host %s, which does not answer, and not %s\n"+
					"hint: if the latter is that server, installed anew, repeat the command with %[3]s in place of %[1]s", word, n.Key, heir.Key)
			}
			key = n.Key
			if err == nil && IsProtected(g) {
				err = requireUnforgeable(c, word, n)
			}
		}
		if err != nil {
			return out, err
		}
		out.Keys = append(out.Keys, key)
	}
	out.Keys = appinfo.SortedKeys(out.Keys)
	return out, nil
}

// Check fails unless at least one named host could run a spec. It names the others in warnings.
func Check(ctx context.Context, c *client.Client, l List) error {
	s := l.Spec
	if len(s.Operators) == 0 {
		return nil
	}
	var able, problems []string
	e := usererr.Errorf(api.ExitFailed, "none of the hosts of %s can run it; nothing was changed", s.Name)
	for _, vouches := range s.Vouches {
		if slices.ContainsFunc(vouches.List, func(v appspec.Vouch) bool { _, exists := l.Find(v.Node); return exists && !v.Withdrawn }) {
			continue
		}
		if vouches.By == s.Owner {
			problems = append(problems, "you vouch for no node")
			e.Hint("to vouch for one: {form node vouch NODE}")
		} else {
			problems = append(problems, vouches.By.String()+" is no node of this network, and vouches for none")
		}
	}
	for _, n := range l.Allowed() {
		name := c.NodeName(ctx, n.Key)
		if nodelabel.IsWitness(n.Labels) && len(l.Allowed()) > 1 {
			continue // it is named so that it may vote
		} else if why := WhyIneligible(s, ForCaller(c, n)); why != "" {
			problems = append(problems, name+": "+why)
		} else if name != n.Key.Short() {
			able = append(able, name+" ("+n.Key.Short()+")")
		} else {
			able = append(able, name)
		}
	}
	if len(able) == 0 {
		e.Text += "\n  " + strings.Join(problems, "\n  ")
		return e.Hint("name other hosts with --on; to list the nodes: {form node ls}")
	}
	progress.Note(ctx, client.KindHosts, "hosts of %s: %s", s.Name, strings.Join(able, ", "))
	if s.HasCopies() && len(l.Allowed()) == 2 && len(l.Nodes) > 2 {
		progress.Warn(ctx, client.KindHosts,
			"only the two hosts of %s may vote, so a takeover needs its owner\nhint: name a third node with --on; a witness is enough", s.Name)
	}
	for _, text := range problems {
		progress.Warn(ctx, client.KindHosts, "not all hosts of %s can run it now: %s", s.Name, text)
	}
	return nil
}

// CheckExposure deals with an instance that has secrets or volumes, and whose owner has not chosen hosts.
// It warns if other operators have nodes. In a public network it refuses a change that adds such data.
func CheckExposure(ctx context.Context, c *client.Client, s appspec.Spec, what string, adds bool, flagOf advice.Text) error {
	if what == "" || len(s.Operators) > 0 || s.AnyHost {
		return nil
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return err
	}
	nameHosts := advice.Textf("name the nodes that you trust: %s --on NODE,…; or accept every node: --on %s", flagOf, client.AnyHost)
	if self.Network.Public && adds {
		return usererr.Errorf(api.ExitUsage, "%s names no hosts, and in a public network any stranger's node could read its %s; nothing was changed", s.Name, what).
			Hint("%s", nameHosts).Hint("to list the nodes: {form node ls}; to set a default: {form kit init --yes --on NODE,…}")
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	names := lists.Map(foreignNodes(c, nodes, s, self.Network.Public || self.Network.Open), func(n api.Node) string { return c.NodeName(ctx, n.Key) })
	if len(names) > MaxShownNodes {
		names = append(names[:MaxShownNodes], fmt.Sprintf("and %d more", len(names)-MaxShownNodes))
	}
	if isLimited, err := c.HasLimitedKey(); err != nil || isLimited { // only the owner can name hosts
		return err
	}
	if len(names) > 0 {
		progress.Warn(ctx, client.KindHosts, "%s names no hosts, so nodes of other operators may run it and read its %s: %s\nhint: %s",
			s.Name, what, strings.Join(names, ", "), nameHosts)
	}
	return nil
}

// MaxShownNodes limits the nodes that a message names.
const MaxShownNodes = 5

// foreignNodes returns the nodes that would run s, and that its owner does not operate. A node that
// names no operator counts as the owner's if the owner operates another node of a private network.
func foreignNodes(c *client.Client, nodes []api.Node, s appspec.Spec, amongStrangers bool) []api.Node {
	isOwn := func(n api.Node) bool { return isOwnNode(c, n, s.Owner) }
	ownsUnnamed := !amongStrangers && slices.ContainsFunc(nodes, isOwn)
	return slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool {
		return isOwn(n) || ownsUnnamed && len(n.Operators) == 0 && !nodelabel.HasOperators(n.Labels) && n.Operator.IsZero() || !nodelabel.Welcomes(n.Labels, &s)
	})
}

// isOwnNode reports whether a node is on the caller's machine, or the owner operates it or vouches for it.
func isOwnNode(c *client.Client, n api.Node, owner stmt.Key) bool {
	if n.Self && c.IsLocal() {
		return true
	}
	return !owner.IsZero() && (n.Operator == owner || slices.Contains(n.Operators, owner) || nodelabel.IsOperatorIn(n.Labels, owner) ||
		slices.ContainsFunc(n.Vouches, func(v api.Vouch) bool { return v.By == owner }))
}

// PrivateData names what an instance's hosts could read besides its pack, or is "".
func PrivateData(hasSecrets, hasVolumes bool) string {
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

// ForCaller returns a node as it will be after the caller's first statement. That makes the caller an operator
// of the local node, which by default accepts only its operators.
func ForCaller(c *client.Client, n api.Node) api.Node {
	if n.Self && c.IsLocal() && n.Labels[nodelabel.Accept] == nodelabel.AcceptOf(false, n.Operators) {
		n.Labels = client.Edits{Drop: []string{nodelabel.Accept}}.ApplyTo(n.Labels)
	}
	return n
}

// WhyIneligible needs the Vouches of s; see Load.
func WhyIneligible(s appspec.Spec, n api.Node) string {
	if reason, refused := nodelabel.RefusalIn(n.Labels, &s); refused {
		return "its operator refuses it: " + cmp.Or(reason, "no reason was given")
	}
	if !nodelabel.Welcomes(n.Labels, &s) {
		return "it does not accept this owner's instances"
	}
	s.Labels = client.Edits{Drop: []string{nodelabel.Copies}}.ApplyTo(s.Labels)
	s.GPU = "" // the API does not tell a node's
	_, why := place.Eligible(s, candidateOf(n))
	return why
}

// VouchesBy returns the vouches of a key whose signatures are valid.
func VouchesBy(ctx context.Context, c *client.Client, key stmt.Key) (appspec.Vouches, error) {
	network, err := c.Network(ctx)
	if err != nil {
		return appspec.Vouches{}, err
	}
	raws, err := c.API().VouchStatements(ctx, key)
	if err != nil {
		return appspec.Vouches{}, err
	}
	vouches := client.ViewOf(network, stmt.Key{}, raws).VouchesBy(key)
	vouches.By = key
	return vouches, nil
}

// ForOtherOwner returns the caller's default hosts in words that mean the same for another owner. It
// fails unless one of those hosts is alive and accepts that owner's instances.
func ForOtherOwner(ctx context.Context, c *client.Client, other stmt.Key) (client.Hosts, error) {
	choice, err := Resolve(ctx, c, c.Config().Hosts, nil, nil)
	if err != nil {
		return nil, err
	}
	list, err := Load(ctx, c, appspec.Spec{Owner: other, Operators: choice.Keys})
	if err != nil {
		return nil, err
	}
	accepts := func(n api.Node) bool {
		return n.Live != "dead" && !n.Draining && nodelabel.Welcomes(n.Labels, &list.Spec)
	}
	if !slices.ContainsFunc(list.Allowed(), accepts) {
		which := "no node"
		if len(choice.Keys) > 0 {
			which = "none of your kit's hosts"
		}
		return nil, usererr.Errorf(api.ExitNotAllowed, "%s runs the instances of another owner", which).
			Hint("on a node that should run them, %s, then run: %s", AcceptMembers, RestartFormd)
	}
	if choice.IsAny {
		return client.Hosts{client.AnyHost}, nil
	}
	return lists.Map(choice.Keys, stmt.Key.String), nil
}

// The two steps by which an operator makes a node accept members.
const (
	AcceptMembers = `set accept = ["members"] in /etc/formd/formd.toml`
	RestartFormd  = "sudo systemctl restart formd"
)
