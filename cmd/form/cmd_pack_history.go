package main

import (
	"context"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
)

func newPackHistoryCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "history INSTANCE", Short: "list the commits that led to an instance's pack, newest first",
		Long: `Follows the parents of an instance's pack, as far as this machine or the nodes have them.
A pack has a parent if form commit made it from another pack.

Other commits on these packs appear as "kept" above their parent. They are listed if they
were made on this machine, or if a replica ran them within the last week.

Below the table, the command names the packs that form disk rollback can return to: those
whose files or disks a later release changed. form releases lists all releases.`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: a.onInstance(func(ctx context.Context, c *client.Client, i api.Instance, _ []string) error {
			h, err := rollback.ReadHistory(ctx, c, i)
			if err != nil {
				return err
			}
			steps := h.Commits
			var rows [][]string
			for _, st := range steps {
				for _, other := range st.Others {
					rows = append(rows, []string{other.Pack, "kept", other.Name, other.Message})
				}
				rows = append(rows, []string{st.Pack, textIf(st.Running, "running"), st.Name, st.Message})
			}
			err = a.p.PrintResult(steps, func(w io.Writer) { cli.Table(w, []string{"PACK", "STATE", "NAME", "MESSAGE"}, rows) })
			for _, s := range h.Steps {
				if s.RanUntil != nil {
					a.p.Note("to go back to %s, which ran until %s: {form disk rollback %s %d}", phrase.ShortCID(s.Pack), phrase.Time(s.RanUntil), i.Name, s.Back)
				} else if s.IsFallback {
					a.p.Note("to give up the latest release, and stay with %s: {form disk rollback %s}", phrase.ShortCID(s.Pack), i.Name)
				}
			}
			if n := slices.IndexFunc(steps, func(st rollback.HistoryEntry) bool { return len(st.Others) > 0 }); n >= 0 {
				a.p.Note("to run a kept commit instead: {form update %s %s}", i.Name, steps[n].Others[0].Pack)
			}
			return err
		}),
	}
}
