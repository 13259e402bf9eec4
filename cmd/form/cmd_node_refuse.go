package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newNodeRefuseCommand(a *app) *cobra.Command {
	var reason string
	var undo bool
	c := &cobra.Command{
		Use: "refuse [OWNER|INSTANCE]", Short: "stop running and serving an instance, or all of an owner's, on the local node",
		Long: `Stops the replicas on the local node, and takes their sites off its ingress. A guest has three
seconds to shut down. The refusal lasts until you undo it, and the owner can read your reason.

Nothing is deleted. Other nodes take the replicas over. A replica whose data exists only here
stays here, stopped, so that its owner can back it up.

Without an argument, lists the refusals. form ls --all shows the instances of all owners.`,
		Example: `  form node refuse shop --reason "phishing, reported on 3 May"
  form node refuse 12D3Koo... --undo`,
		Args: argsBetween(0, 1, "at most one OWNER or INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if changed := cmd.Flags().Changed; len(args) == 0 && (undo || changed("reason")) {
				return usererr.Errorf(api.ExitUsage, "name an OWNER or an INSTANCE").Hint("to list the refusals: {form node refuse}")
			} else if undo && changed("reason") {
				return usererr.Errorf(api.ExitUsage, "--undo and --reason cannot be combined")
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				if len(args) == 0 {
					return a.listRefusals(cmd.Context(), c)
				}
				done, err := admin.Refuse(cmd.Context(), c, args[0], reason, undo)
				if err != nil {
					return err
				}
				return a.p.PrintResult(done, func(w io.Writer) { writeRefused(w, done) })
			})
		},
	}
	c.Flags().StringVar(&reason, "reason", "", "why; every member can read it")
	c.Flags().BoolVar(&undo, "undo", false, "end the refusal")
	return c
}

func writeRefused(w io.Writer, done api.Refused) {
	r := done.Refusal
	what := "all instances of " + r.Owner.String()
	if r.Instance != "" {
		what = fmt.Sprintf("%s (%s) of %s", r.Name, r.Instance, r.Owner)
	}
	if done.Undone {
		fmt.Fprintln(w, "no longer refused: "+what)
		return
	}
	fmt.Fprintln(w, "refused: "+what)
	if len(done.Stopped) > 0 {
		fmt.Fprintln(w, "stopped: "+strings.Join(done.Stopped, " "))
	}
}

func (a *app) listRefusals(ctx context.Context, c *client.Client) error {
	list, err := c.API().Refusals(ctx)
	if err != nil {
		return err
	}
	return answerTable(a, list, []string{"OWNER", "INSTANCE", "ID", "SINCE", "REASON"}, func(r api.Refusal) []string {
		if r.Instance == "" {
			r.Name = "(all)"
		}
		return []string{r.Owner.String(), r.Name, r.Instance, phrase.Time(&r.Since), r.Reason}
	})
}
