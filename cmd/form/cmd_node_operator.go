package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

const noOperator = "none"

func newNodeOperatorCommand(a *app) *cobra.Command {
	remove := false
	c := &cobra.Command{
		Use: "operator NODE [OWNER]", Short: "confirm that you operate a node, or assign its operator",
		Long: `Without OWNER, confirms with your key that you operate NODE. The node must name you too: it
does so if you run this command through its local socket, or with formd --operator. Once both
sides have confirmed, the node and your devices are peers on the
mesh, and form net join lets this machine reach the node by address and name. One side alone
has no effect, so nobody can reach your devices just by naming you. --remove withdraws your
confirmation permanently.

With OWNER, the root key assigns the operator. Use the kit that has founded the network, or the
local socket of a node that has that key. Nodes with the same operator then become peers, instances that list
the operator may run on the node, and replicas spread across operators. Pass "none" as OWNER
to remove the assignment.`,
		Args: argsBetween(1, 2, "a NODE and at most one OWNER"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 2 {
				if remove {
					return usererr.Errorf(api.ExitUsage, "--remove withdraws your own confirmation, and takes no OWNER").
						Hint("to remove the root key's assignment: {form node operator %s %s}", args[0], noOperator)
				}
				return a.withSwarm(cmd.Context(), func(c *client.Client) error { return a.runAssignOperator(cmd.Context(), c, args[0], args[1]) })
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				node, operator, err := admin.ConfirmOperator(cmd.Context(), c, args[0], remove)
				if err != nil {
					return err
				}
				return a.answerOperator(nodeOperator{node, operator, "owner"})
			})
		},
	}
	c.Flags().BoolVar(&remove, "remove", false, "withdraw your confirmation permanently")
	return c
}

type nodeOperator struct {
	Node     stmt.Key `json:"node"`
	Operator stmt.Key `json:"operator"` // zero after a removal
	By       string   `json:"by"`       // root or owner
}

func (a *app) answerOperator(v nodeOperator) error {
	return a.p.PrintLine(v, fmt.Sprintf("%s: operator %s, signed by the %s", v.Node, operatorText(v.Operator), v.By))
}

func operatorText(k stmt.Key) string {
	if k.IsZero() {
		return noOperator
	}
	return k.String()
}

func (a *app) runAssignOperator(ctx context.Context, c *client.Client, node, owner string) error {
	n, err := c.FindNode(ctx, node)
	if err != nil {
		return err
	}
	var op stmt.Key
	if owner != noOperator {
		if op, err = stmt.ParseKey(owner); err != nil {
			return usererr.Errorf(api.ExitUsage, "%w", err).Hint("use an owner's peer ID, as {form key show} prints it, or %s", noOperator)
		}
	}
	if err := admin.AssignOperator(ctx, c, n, op); err != nil {
		return err
	}
	return a.answerOperator(nodeOperator{n.Key, op, "root"})
}
