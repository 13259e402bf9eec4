package main

import (
	"context"
	"strings"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// node names a node to people: see [crdt.NodeNames.Show].
func (a *app) node(k stmt.Key) string {
	if a.names == nil {
		return k.Short()
	}
	return a.names().Show(k)
}

// nodeNames asks for the names of the swarm's nodes. Nothing depends on them: without an
// answer nodes are shown by their keys, and the command itself meets the same error.
func nodeNames(ctx context.Context, c *swarm.Conn) crdt.NodeNames {
	list, err := c.API().NodeNames(ctx)
	if err != nil {
		return crdt.NodeNames{}
	}
	return namesIn(list)
}

func namesIn(list []api.NodeName) crdt.NodeNames {
	return crdt.NameNodes(func(yield func(stmt.Key, string) bool) {
		for _, n := range list {
			if !yield(n.Key, n.Name) {
				return
			}
		}
	})
}

// nodeOf is the node of the swarm that word means.
func (a *app) nodeOf(ctx context.Context, c *swarm.Conn, word string) (api.Node, error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return api.Node{}, err
	}
	return findNode(nodes, word)
}

// findNode is the node that word means: a name, a peer ID or the end of one, or both as
// form shows them.
func findNode(nodes []api.Node, word string) (api.Node, error) {
	var found []api.Node
	for _, n := range nodes {
		if n.Key.String() == word {
			return n, nil
		}
		if means(n, word) {
			found = append(found, n)
		}
	}
	switch len(found) {
	case 0:
		return api.Node{}, cli.Errorf(api.ExitNotFound, "no node %q in the swarm", word).Hint("who is there: form node ls")
	case 1:
		return found[0], nil
	}
	var b strings.Builder
	for _, n := range found {
		b.WriteString("\n  " + n.Key.String())
		if stmt.IsLabel(n.Name) {
			b.WriteString("  " + n.Name)
		}
		b.WriteString("  " + liveness(n))
	}
	return api.Node{}, cli.Errorf(api.ExitUsage, "%q may be any of %d nodes:%s", word, len(found), b.String()).Hint("use the whole peer ID")
}

// endOfID is how many characters of a peer ID's end name a node.
const endOfID = 4

func means(n api.Node, word string) bool {
	name, end, both := strings.Cut(word, "…")
	if !both {
		name, end = "", word
	}
	if word != "" && word == n.Name {
		return true
	}
	return len(end) >= endOfID && strings.HasSuffix(n.Key.String(), end) && (name == "" || name == n.Name)
}
