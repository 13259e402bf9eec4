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

// nodeName returns a node's display name; see [crdt.NodeNames.Show].
func (a *app) nodeName(k stmt.Key) string {
	if a.nodeNames == nil {
		return k.Short()
	}
	return a.nodeNames().Show(k)
}

// fetchNodeNames ignores errors: nodes are then shown by their keys, and the command's own request
// reports the error.
func fetchNodeNames(ctx context.Context, c *swarm.Conn) crdt.NodeNames {
	list, err := c.API().NodeNames(ctx)
	if err != nil {
		return crdt.NodeNames{}
	}
	return indexNodeNames(list)
}

func indexNodeNames(list []api.NodeName) crdt.NodeNames {
	return crdt.NameNodes(func(yield func(stmt.Key, string) bool) {
		for _, n := range list {
			if !yield(n.Key, n.Name) {
				return
			}
		}
	})
}

func (a *app) lookUpNode(ctx context.Context, c *swarm.Conn, word string) (api.Node, error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return api.Node{}, err
	}
	return findNode(nodes, word)
}

// findNode returns the node that word names: by name, by peer ID, by the end of a peer ID, or as
// NAME…END, the form in which duplicate names are shown.
func findNode(nodes []api.Node, word string) (api.Node, error) {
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
		return api.Node{}, cli.Errorf(api.ExitNotFound, "no node %q in the swarm", word).Hint("to list the nodes: form node ls")
	case 1:
		return found[0], nil
	}
	var b strings.Builder
	for _, n := range found {
		b.WriteString("\n  " + n.Key.String())
		if stmt.IsLabel(n.Name) {
			b.WriteString("  " + n.Name)
		}
		b.WriteString("  " + nodeStateText(n))
	}
	return api.Node{}, cli.Errorf(api.ExitUsage, "%q matches %d nodes:%s", word, len(found), b.String()).Hint("use the whole peer ID")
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
