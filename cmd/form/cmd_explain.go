package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/stmt"
)

func newExplainCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "explain INSTANCE", Short: "explain the placement of each replica", Args: argsBetween(1, 1, "one INSTANCE"),
		Long: `Explains why each replica runs where it does, or why it does not run. On a node's own
machine, INSTANCE may also name another owner's instance, unless one of yours has that name.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			h, err := client.ParseWholeRef(args[0])
			if err != nil {
				return err
			}
			h.AnyOwner = true
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				i, err := c.FindWhole(cmd.Context(), h)
				if err != nil {
					return err
				}
				x, err := c.ExplainPlacement(cmd.Context(), i)
				if err != nil {
					return err
				}
				answer := struct {
					api.Explain
					Lately []history.PastEvent `json:"lately"`
				}{x, logs.RecentEvents(cmd.Context(), c, api.HistoryOptions{Instance: i.ID})}
				return a.p.PrintResult(answer, func(w io.Writer) {
					a.writeExplain(w, x)
					writeRecentEvents(w, answer.Lately)
				})
			})
		},
	}
}

func (a *app) writeExplain(w io.Writer, x api.Explain) {
	fmt.Fprintf(w, "%s (%s): %s\n", x.Name, x.ID, strings.TrimSpace(x.Status+" "+x.Reason))
	about := map[stmt.Key]api.ExplainNode{}
	for _, n := range append(slices.Clone(x.Eligible), x.Excluded...) {
		about[n.Node] = n
	}
	for _, s := range x.Slots {
		a.writeExplainSlot(w, s, about)
	}
	nodes := func(title string, list []api.ExplainNode) {
		if len(list) == 0 {
			return
		}
		fmt.Fprintf(w, "\n%s\n", title)
		for _, n := range list {
			line := fmt.Sprintf("  %s  %s  weight %d%s  %s", a.nodeName(n.Node), n.Live, n.Weight, domainSuffix(n), n.Reason)
			fmt.Fprintln(w, strings.TrimRight(line, " "))
		}
	}
	nodes("nodes that may run it", x.Eligible)
	nodes("nodes that may not", x.Excluded)
	b := x.Budget
	fmt.Fprintf(w, "\nthis node, last minute: %d of %d takeovers, %s of %s takeover downloads\n",
		b.Takeovers, b.MaxTakeovers, phrase.Bytes(uint64(b.RepairBytes)), phrase.Bytes(uint64(b.MaxRepairBytes)))
	if b.Window >= 0 {
		fmt.Fprintf(w, "this node, last %v: %d of %d moves\n", time.Duration(b.Window)*time.Second, b.Moves, b.MaxMoves)
	}
}

func domainSuffix(n api.ExplainNode) string {
	if n.Domain == "" {
		return ""
	}
	return ", domain " + n.Domain
}

func (a *app) writeExplainSlot(w io.Writer, s api.ExplainSlot, about map[stmt.Key]api.ExplainNode) {
	fmt.Fprintf(w, "\nreplica %d\n", s.Slot)
	if len(s.Claims) == 0 {
		fmt.Fprintln(w, "  not claimed by any node")
	}
	for _, c := range s.Claims {
		line := fmt.Sprintf("  on %s: %s", a.nodeName(c.Node), c.Phase)
		if c.Reason != "" {
			line += " (" + c.Reason + ")"
		}
		if i := slices.Index(s.Rank, c.Node); i >= 0 {
			line += fmt.Sprintf(", rank %d of %d", i, len(s.Rank))
		} else {
			line += ", not in the ranking"
		}
		fmt.Fprintln(w, line)
	}
	for _, why := range s.Why {
		fmt.Fprintln(w, "  "+why)
	}
	for i, n := range s.Rank[:min(len(s.Rank), 5)] {
		fmt.Fprintf(w, "  rank %d  %s  weight %d%s\n", i, a.nodeName(n), about[n].Weight, domainSuffix(about[n]))
	}
}
