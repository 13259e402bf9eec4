package main

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage/report"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/bounded"
)

type usageOptions struct {
	request                          usage.SumRequest
	since, until, month, owner, file string
	csv                              bool
}

func newUsageCommand(a *app) *cobra.Command {
	var o usageOptions
	c := &cobra.Command{
		Use: "usage [INSTANCE]", Short: "verify and sum the receipts that nodes have signed",
		Long: `Fetches your hourly receipts from every node, verifies their signatures and their chain, and
sums them. The period is this month in UTC, up to now. INSTANCE may be one that was deleted.
On a node's socket, --all sums the receipts of all owners on that node.

A receipt proves what a node claimed, not that the node did the work.

If a receipt is changed or missing, form prints the sums of the others and exits with 1. If a
node does not answer, it exits with 4. The output of --json contains the receipts, and anybody
can check that file with --verify, without a network or a key.`,
		Example: `  form usage
  form usage web --since 7d --by day
  form usage --all --month 2026-01 --csv
  form usage --verify usage.json`,
		Args: argsBetween(0, 1, "at most one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.request.Instance, o.request.MemoryDir = argOr(args, 0, ""), a.kitDir().Receipts()
			if o.csv && a.p.JSON {
				return usererr.Errorf(api.ExitUsage, "--csv and --json exclude each other").
					Hint("to get both, save the JSON and convert it: {form usage --verify usage.json --csv}")
			}
			if cmd.Flags().Changed("verify") {
				return a.verifyUsage(o)
			}
			if err := o.parse(time.Now()); err != nil {
				return err
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error {
				r, err := usage.Sum(cmd.Context(), c, o.request)
				if err != nil {
					return err
				}
				return a.printUsage(r, o.csv)
			})
		},
	}
	f := c.Flags()
	f.StringVar(&o.since, "since", "", "start of the period: a date in UTC, a full hour such as 2026-01-31T12:00:00Z, or an age such as 7d")
	f.StringVar(&o.until, "until", "", "end of the period, like --since; that hour or day is not included")
	f.StringVar(&o.month, "month", "", "the period is this month, such as 2026-01")
	f.StringSliceVar(&o.request.By, "by", nil, "group by some of: "+strings.Join(report.Groups, ", ")+" (default instance)")
	f.StringSliceVar(&o.request.Nodes, "node", nil, "ask only these nodes")
	f.BoolVarP(&o.request.Host, "all", "a", false, "sum all owners' usage of this node; needs its socket")
	f.StringVar(&o.owner, "owner", "", "like --all, but only for the owner with this key")
	f.BoolVar(&o.csv, "csv", false, "print the sums as CSV")
	f.StringVar(&o.file, "verify", "", "check and sum this file from --json instead of asking nodes; - is standard input")
	return c
}

// parse fills the request from the flags that are texts.
func (o *usageOptions) parse(now time.Time) (err error) {
	r := &o.request
	r.Since = report.StartOfMonth(now)
	if o.month != "" {
		if r.Since, err = time.Parse("2006-01", o.month); err != nil || o.since+o.until != "" {
			return usererr.Errorf(api.ExitUsage, "--month takes a month such as 2026-01, and excludes --since and --until")
		}
		r.Until = r.Since.AddDate(0, 1, 0)
	}
	if o.until != "" {
		if r.Until, err = report.ParseBound(o.until, now); err != nil {
			return usererr.Errorf(api.ExitUsage, "--until: %w", err)
		}
		r.Since = report.StartOfMonth(r.Until.Add(-time.Hour))
	}
	if o.since != "" {
		if r.Since, err = report.ParseBound(o.since, now); err != nil {
			return usererr.Errorf(api.ExitUsage, "--since: %w", err)
		}
	}
	if o.owner != "" {
		if r.Owner, err = stmt.ParseKey(o.owner); err != nil {
			return usererr.Errorf(api.ExitUsage, "--owner: %q is not a key", o.owner).Hint("to list the owners' keys: {form usage --all --by owner --csv}")
		}
	}
	return nil
}

// maxUsageFile limits the file of --verify, in bytes.
const maxUsageFile = 256 << 20

func (a *app) verifyUsage(o usageOptions) (err error) {
	if r := o.request; r.Instance+o.since+o.until+o.month+o.owner != "" || r.Host || len(r.Nodes) > 0 {
		return usererr.Errorf(api.ExitUsage, "--verify sums what the file selects, so it takes only --by, --csv and --json")
	}
	var data []byte
	if o.file == "-" {
		data, err = bounded.Read("standard input", a.stdin, maxUsageFile)
	} else {
		data, err = bounded.ReadFile(o.file, maxUsageFile)
	}
	if err != nil {
		return err
	}
	r, err := usage.Verify(data, o.request.By, o.request.MemoryDir)
	if err != nil {
		return err
	}
	for _, c := range r.Chains { // anybody can make a key, so the reader must know these
		a.p.Note("receipts of node %s for owner %s", c.Node, c.Owner)
	}
	return a.printUsage(r, o.csv)
}

func (a *app) printUsage(r report.Report, asCSV bool) (err error) {
	if asCSV {
		err = r.WriteCSV(a.stdout)
	} else {
		err = a.p.PrintResult(r, func(w io.Writer) {
			fmt.Fprintln(w, r.Title())
			header, rows := r.Table()
			cli.Table(w, header, rows)
		})
	}
	for _, p := range r.Warnings {
		a.p.Warn("%s", p)
	}
	if r.Complete {
		receipts, nodes := 0, map[stmt.Key]bool{}
		for _, c := range r.Chains {
			receipts += len(c.Receipts)
			nodes[c.Node] = true
		}
		a.p.Note("verified %s of %s; a receipt proves what a node claimed, not that it did the work",
			phrase.Count(receipts, "receipt"), phrase.Count(len(nodes), "node"))
	}
	return cmp.Or(err, usage.Incomplete(r.Problems))
}
