package client

import (
	"context"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// NodeStateText describes a node's state in a few words.
func NodeStateText(n api.Node) string {
	s := n.Live
	if n.Self {
		s = "here"
	}
	if nodelabel.IsWitness(n.Labels) {
		s += ", witness"
	}
	if n.Draining {
		s += ", draining"
	}
	if nodelabel.Unwritable(n.Labels) {
		s += ", cannot write its disk"
	}
	if nodelabel.IsShortOfMemory(n.Labels) {
		s += ", short of memory"
	}
	if n.Twin != "" {
		s += ", two hosts run with its key"
	}
	return s
}

// indexNodeNames makes the display names of nodes.
func indexNodeNames(list []api.NodeName) crdt.NodeNames {
	return crdt.NameNodes(func(yield func(stmt.Key, string) bool) {
		for _, n := range list {
			if !yield(n.Key, n.Name) {
				return
			}
		}
	})
}

// FindNode returns the node of the swarm that word names; see [MatchNode].
func (c *Client) FindNode(ctx context.Context, word string) (api.Node, error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return api.Node{}, err
	}
	return MatchNode(nodes, word)
}

// MatchNode returns the node that word names: by name, by peer ID, by the end of a peer ID, or as
// NAME…END, the form in which duplicate names are shown.
func MatchNode(nodes []api.Node, word string) (api.Node, error) {
	var found []api.Node
	for _, n := range nodes {
		if n.Key.String() == word {
			return n, nil
		}
		if nodeMatches(n, word) {
			found = append(found, n)
		}
	}
	switch len(found) {
	case 0:
		return api.Node{}, usererr.Errorf(api.ExitNotFound, "no node %q in the swarm", word).Hint("to list the nodes: {form node ls}")
	case 1:
		return found[0], nil
	}
	var b strings.Builder
	for _, n := range found {
		b.WriteString("\n  " + n.Key.String())
		if stmt.IsLabel(n.Name) {
			b.WriteString("  " + n.Name)
		}
		b.WriteString("  " + NodeStateText(n))
	}
	return api.Node{}, usererr.Errorf(api.ExitUsage, "%q matches %d nodes:%s", word, len(found), b.String()).Hint("use the whole peer ID")
}

// minIDSuffix is the shortest end of a peer ID that can name a node.
const minIDSuffix = 4

func nodeMatches(n api.Node, word string) bool {
	name, end, both := strings.Cut(word, "…")
	if !both {
		name, end = "", word
	}
	if word != "" && word == n.Name {
		return true
	}
	return len(end) >= minIDSuffix && strings.HasSuffix(n.Key.String(), end) && (name == "" || name == n.Name)
}

// namesLifetime is how long the names of nodes are remembered.
const namesLifetime = time.Minute

// NodeName returns a node's display name; see [crdt.NodeNames.Show]. If the names cannot be read,
// it shows the node's key: the caller's own request reports the error.
func (c *Client) NodeName(ctx context.Context, k stmt.Key) string {
	c.namesMu.Lock()
	defer c.namesMu.Unlock()
	if time.Since(c.namesAt) > namesLifetime {
		list, err := c.API().NodeNames(ctx)
		if err == nil {
			c.names = indexNodeNames(list)
		}
		if ctx.Err() == nil {
			c.namesAt = time.Now()
		}
	}
	return c.names.Show(k)
}

// HostTimeout limits the time to connect to the additional nodes.
const HostTimeout = 5 * time.Second

// NodeNames returns the names of nodes, separated by commas.
func (c *Client) NodeNames(ctx context.Context, keys []stmt.Key) string {
	return lists.Join(keys, ", ", func(k stmt.Key) string { return c.NodeName(ctx, k) })
}

// IsLoopback reports whether an address works only on the node's own machine.
func IsLoopback(multiaddr string) bool {
	return strings.HasPrefix(multiaddr, "/ip4/127.") || strings.HasPrefix(multiaddr, "/ip6/::1/")
}
