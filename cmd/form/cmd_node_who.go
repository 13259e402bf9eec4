package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/abusereport"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newNodeWhoCommand(a *app) *cobra.Command {
	at, within := "now", api.DefaultFlowTolerance
	c := &cobra.Command{
		Use: "who IP:PORT", Short: "find the stranger's replica that an abuse report is about",
		Long: `Searches the local node's log of the outgoing connections of strangers' guests, which covers 14
days. IP:PORT is the victim's address, or this host's address with the source port. IP alone
matches any port, and :PORT is a source port at any address of this host.

Paste the time from the report: RFC 3339, the date of a mail, a time from syslog or a web
server's log, or unix time. A time without a zone is read as UTC.

The command exits with 3 if nothing matches, and warns if the log has a gap at that time. The
guests of the node's own operators are not in the log.`,
		Example: `  form node who 192.0.2.7:22 --at "2026-01-31 12:00:05 +0100"`,
		Args:    argsBetween(1, 1, "one IP:PORT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			q, err := a.parseFlowQuery(args[0], at, within)
			if err != nil {
				return err
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error { return a.runWho(cmd.Context(), c, args[0], q) })
		},
	}
	c.Flags().StringVar(&at, "at", at, "the `time` in the report")
	c.Flags().DurationVar(&within, "within", within, "how much the report's clock may differ from this host's")
	return c
}

func (a *app) parseFlowQuery(address, at string, within time.Duration) (q api.FlowQuery, err error) {
	if q.Address, q.Port, err = abusereport.ParseAddress(address); err != nil {
		return q, usererr.Errorf(api.ExitUsage, "%w", err).Hint("give the numeric address from the report, such as 192.0.2.7:22")
	}
	hasZone := false
	if q.At, hasZone, err = abusereport.ParseTime(at, time.Now()); err != nil {
		return q, usererr.Errorf(api.ExitUsage, "--at: %w", err).Hint(`write it like this: --at "2026-01-31 12:00:05 +0100"`)
	}
	q.Within = within
	if within < 0 || within > api.MaxFlowTolerance {
		return q, usererr.Errorf(api.ExitUsage, "--within: %s is not between 0s and %.0fh", within, api.MaxFlowTolerance.Hours()).
			Hint("omit --within to allow five minutes")
	}
	if !hasZone {
		a.p.Note("the time has no zone, so it is read as %s", q.At.Format(time.RFC3339))
	}
	return q, nil
}

func (a *app) runWho(ctx context.Context, c *client.Client, address string, q api.FlowQuery) error {
	report, err := c.API().Flows(ctx, q)
	if err != nil {
		return err
	}
	if err := a.p.PrintResult(report, func(w io.Writer) { writeFlowMatches(w, report.Matches) }); err != nil {
		return err
	}
	for _, g := range report.Gaps {
		whose := ""
		if g.Guest.Instance != "" {
			whose = fmt.Sprintf(" for %s/%d of owner %s", g.Guest.Name, g.Guest.Slot, g.Guest.Owner)
		}
		a.p.Warn("the log has a gap%s from %s to %s: %s", whose, g.From.Format(time.RFC3339), g.To.Format(time.RFC3339), g.Reason)
	}
	if len(report.Matches) > 0 {
		return nil
	}
	none := usererr.Errorf(api.ExitNotFound, "the log has no flow with %s within %s of %s", address, q.Within, report.At.Format(time.RFC3339))
	if report.Nearest != nil {
		return none.Hint("the report's time zone may be wrong; the nearest flow is: {form node who %s --at %s}", address, report.Nearest.Format(time.RFC3339))
	}
	return none.Hint("try the report's other address; the operators' own guests, the mesh and this host's programs are not in the log")
}

func writeFlowMatches(w io.Writer, matches []api.FlowMatch) {
	for i, m := range matches {
		if i > 0 {
			fmt.Fprintln(w)
		}
		match := "the " + strings.ReplaceAll(m.By, "-", " ") + " of " + phrase.Count(m.Count, "flow")
		if !m.Certain {
			match = fmt.Sprintf("possibly the %s of one of %d flows from %s to %s, of which the log has only a summary",
				strings.ReplaceAll(m.By, "-", " "), m.Count, m.First.Format(time.RFC3339), m.Last.Format(time.RFC3339))
		}
		if m.By == "source-port" {
			match += "; this counts only if the address is that of this host's router"
		}
		cli.Pairs(w, [2]string{"replica", fmt.Sprintf("%s/%d", m.Guest.Name, m.Guest.Slot)}, [2]string{"instance", m.Guest.Instance},
			[2]string{"owner", m.Guest.Owner}, [2]string{"match", match})
		if len(m.Flows) > 0 {
			cli.TableOf(w, m.Flows, []string{"START", "LAST SEEN", "PROTOCOL", "SOURCE", "DESTINATION"}, func(f api.Flow) []string {
				if f.Refused {
					f.Source = "none: this node refused it"
				}
				return []string{f.Start.Format(time.RFC3339), f.LastSeen.Format(time.RFC3339), f.Protocol, f.Source, f.Destination}
			})
		}
	}
}
