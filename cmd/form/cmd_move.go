package main

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

func newMoveCommand(a *app) *cobra.Command {
	var r move.Request
	c := &cobra.Command{
		Use: "move INSTANCE[/N]", Short: "move a replica to another node, with its data",
		Long: `Moves a replica to another node. If the instance has copies, that node first gets the data. The VM
then moves with its memory, and pauses only for a moment. If that is impossible, as between different
processors, the VM stops, and starts there with every write; the command tells why.

Without copies, a replica that has data or volumes cannot move. Any other starts afresh, as in a drain.`,
		Example: "  form move db --to node2",
		Args:    argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := refuseEmptyFlags(cmd); err != nil {
				return err
			}
			return a.withInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
				client.NoteWholeVM(cmd.Context(), i)
				r.Instance, r.Replica = i, h
				done, err := move.Run(cmd.Context(), c, r)
				switch {
				case done.From.IsZero(), err != nil && done.To.IsZero():
					return err
				case done.To.IsZero():
					return a.answerMoved(i, done, "moving", "")
				case done.To == done.From:
					return errors.Join(a.answerMoved(i, done, "unchanged", ", on "+a.nodeName(done.To)), err)
				}
				return errors.Join(a.answerMoved(i, done, "moved", " to "+a.nodeName(done.To)), err)
			})
		},
	}
	c.Flags().StringVar(&r.To, "to", "", "the node: a name, a peer ID or the end of one (default: the swarm chooses)")
	addWaitFlags(c.Flags(), &r.Wait, "the replica is ready on the other node")
	return c
}

func newTakeoverCommand(a *app) *cobra.Command {
	var r move.TakeoverRequest
	var yes bool
	c := &cobra.Command{
		Use: "takeover INSTANCE[/N]", Short: "let a standby take over a replica whose node is down",
		Long: `With three nodes, a standby takes over by itself. With two, or if more nodes are down, the replica
waits, because its node may only be cut off and still run it. This command ends that wait. It
refuses while that node answers and may run the replica.

Make sure that the node is really down. The command first tells which writes may be lost, and
since when. It uses only a copy that was last known to be in step under REPLICATE sync or
strict, unless you add --accept-loss.

The command returns when the replica is ready. If it fails or is interrupted, it withdraws its
order. It needs the owner's own key.`,
		Example: "  form takeover db",
		Args:    argsBetween(1, 1, "one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			return a.withInstance(ctx, args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
				r.Instance, r.Replica = i, h
				p, err := move.PlanTakeover(ctx, c, r)
				if err != nil {
					return err
				}
				question := fmt.Sprintf("Let %s take %s/%d over?", a.nodeName(p.To), i.Name, p.Slot)
				if ok, err := a.confirm(ctx, question, "Take over", "Wait", yes || p.Automatic); err != nil || !ok {
					return err
				}
				done, err := move.Takeover(ctx, c, p)
				if done.To.IsZero() {
					return err
				}
				return errors.Join(a.answerMoved(i, done, "taken over", " by "+a.nodeName(done.To)), err)
			})
		},
	}
	c.Flags().BoolVar(&r.AcceptLoss, "accept-loss", false, "also use a copy that may lack confirmed writes")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

// answerMoved prints a move or a takeover. People read where after done.
func (a *app) answerMoved(i api.Instance, m move.Result, done, where string) error {
	v := struct {
		change
		Slot int      `json:"slot"`
		From stmt.Key `json:"from"`
		To   stmt.Key `json:"to,omitzero"`
		// Restarted tells why the move was not live.
		Restarted string `json:"restarted,omitempty"`
	}{change{i.ID, i.Name, done, i.Simulated}, m.Slot, m.From, m.To, m.Restarted}
	return a.p.PrintResult(v, func(w io.Writer) { fmt.Fprintf(w, "%s/%d: %s%s\n", i.Name, m.Slot, done, where) })
}
