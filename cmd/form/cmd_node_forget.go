package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

type forgetOptions struct {
	yes, force, dropBases bool
}

func newNodeForgetCommand(a *app) *cobra.Command {
	var o forgetOptions
	c := &cobra.Command{
		Use: "forget NODE", Short: "remove a node from the network permanently",
		Long: `Revokes a node permanently. Every node drops its record and its claims, and refuses to talk to
it. To join again, the machine needs a new key (an empty --data folder) and a ticket.

You need not forget a node just because it is dead: its replicas run elsewhere, and after a
week the other nodes stop counting it.

NODE is a name, a peer ID or the end of one. Run this command on a node that has the root key,
through its local socket. It also works from anywhere with the key of the node's operator,
as named by formd run --operator or by the node's ticket.

Base names that the node published stay valid, because other nodes have the files. If you no
longer trust the node, add --drop-bases to withdraw those names too.`,
		Args: argsBetween(1, 1, "one NODE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSwarm(cmd.Context(), func(c *client.Client) error { return a.runForget(cmd.Context(), c, args[0], o) })
		},
	}
	c.Flags().BoolVarP(&o.yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVar(&o.force, "force", false, "forget the node even if it is alive")
	c.Flags().BoolVar(&o.dropBases, "drop-bases", false, "also withdraw the base names that the node published")
	return c
}

func (a *app) runForget(ctx context.Context, c *client.Client, name string, o forgetOptions) error {
	n, err := c.FindNode(ctx, name)
	if err != nil {
		// A node that has been dead for a long time is no longer listed.
		key, perr := stmt.ParseKey(name)
		if perr != nil {
			return err
		}
		n = api.Node{Key: key, Live: "dead"}
	}
	if !o.force && (n.Self || n.Live == "alive") {
		return usererr.Errorf(api.ExitFailed, "node %s is alive", a.nodeName(n.Key)).
			Hint("first move its replicas, by running this on the node: form node drain").Hint("to remove it permanently anyway, add --force")
	}
	bases, err := a.basesToKeep(ctx, c, n.Key, o.dropBases)
	if err != nil {
		return err
	}
	left, err := replicasOn(ctx, c, n.Key, true)
	if err != nil {
		return err
	}
	if names := namesWithVolumes(left); len(names) > 0 {
		a.p.Warn("the volumes of %s exist only on %s; those replicas will start elsewhere with empty volumes", strings.Join(names, ", "), a.nodeName(n.Key))
	}
	if ok, err := a.confirm(ctx, fmt.Sprintf("Remove %s (%s) from the network permanently?", a.nodeName(n.Key), n.Key), "Forget", "Keep", o.yes); err != nil || !ok {
		return err
	}
	label := a.nodeName(n.Key) // the swarm drops the name with the node
	done, err := c.API().Forget(ctx, n.Key, api.ForgetRequest{DropBases: o.dropBases})
	if api.ExitCode(err) == api.ExitNotAllowed && len(n.Operators) > 0 {
		done, err = a.forgetAsOperator(ctx, c, n, bases)
	}
	if err != nil {
		return err
	}
	a.p.Note("node %s is permanently removed from the network", label)
	return a.p.PrintResult(done, func(w io.Writer) { fmt.Fprintln(w, done.Node) })
}

// forgetAsOperator revokes a node with its operator's key. The names in bases stay published.
func (a *app) forgetAsOperator(ctx context.Context, c *client.Client, n api.Node, bases []stmt.BaseBody) (api.Forgotten, error) {
	key, err := a.openKey()
	if err != nil {
		return api.Forgotten{}, err
	}
	network, err := c.Network(ctx)
	if err != nil {
		return api.Forgotten{}, err
	}
	keys, err := stmt.OperatorsOf(n.OperatorsStatement, network, n.Key)
	if err != nil {
		return api.Forgotten{}, fmt.Errorf("operators of %s: %w", n.Key, err)
	}
	if !slices.Contains(keys, stmt.KeyOf(key)) {
		return api.Forgotten{}, usererr.Errorf(api.ExitNotAllowed, "your key is not an operator of %s", a.nodeName(n.Key)).
			Hint("to see its operators: form node status %s", n.Key).Hint("or run this command on a node that has the root key; if that node is lost, restore its root.key: docs/operators/maintenance.md")
	}
	raw, err := stmt.SignMember(key, network, stmt.MemberBody{Key: n.Key, Role: stmt.RoleNode, Revoked: true}.WithBases(bases), n.OperatorsStatement, 0, 0)
	if err != nil {
		return api.Forgotten{}, err
	}
	_, err = c.API().Submit(ctx, [][]byte{raw})
	return api.Forgotten{Node: n.Key}, err
}

// basesToKeep returns the base names that stay published when a node is forgotten, at most
// stmt.MaxBases, or none with drop. It also prints what happens to each: a base is lost if no other
// node has it.
func (a *app) basesToKeep(ctx context.Context, c *client.Client, node stmt.Key, drop bool) ([]stmt.BaseBody, error) {
	all, err := c.API().Bases(ctx)
	if err != nil {
		return nil, err
	}
	named := map[string]int{}
	for _, b := range all {
		named[b.Name]++
	}
	var out []stmt.BaseBody
	for _, b := range all {
		if b.Publisher != node || len(out) == stmt.MaxBases {
			continue
		}
		holders, err := c.API().Holders(ctx, b.CID)
		if err != nil {
			return nil, err
		}
		others := 0
		for _, k := range holders.Nodes {
			if k != node {
				others++
			}
		}
		again := "publish it again from another node: form base build --publish --name " + b.Name
		switch {
		case drop && named[b.Name] == 1:
			a.p.Warn("no other node publishes base %s, so packs can no longer be built on it; %s", b.Name, again)
		case drop:
		case others == 0:
			a.p.Warn("no other node has base %s, which this node publishes; %s", b.Name, again)
		default:
			a.p.Note("base %s keeps its name; copies on other nodes: %d", b.Name, others)
		}
		if !drop {
			out = append(out, stmt.BaseBody{Name: b.Name, CID: b.CID})
		}
	}
	return out, nil
}
