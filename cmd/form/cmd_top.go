package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage/report"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/receipt"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/wakeup"
)

const topInterval = 3 * time.Second

func newTopCommand(a *app) *cobra.Command {
	var scope usage.Scope
	var once bool
	var length, step time.Duration
	c := &cobra.Command{
		Use: "top [INSTANCE]", Short: "show the CPU, memory, disk and network that replicas use",
		Long: `Shows what your replicas and their standbys use, as their hosts measure it. On a terminal the
table refreshes until Ctrl-C; otherwise it is printed once. CPU is in percent of one core.
DISK is the space on the host, and RETAINED that of checkpoints and unused disks.

On a node's socket, --all shows the guests of all owners on that node. If a node does not
answer, form prints the others and exits with 4.`,
		Example: `  form top
  form top web --history 6h
  form top --all`,
		Args: argsBetween(0, 1, "at most one INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, showsHistory := cmd.Context(), cmd.Flags().Changed("history")
			scope.Instance = argOr(args, 0, "")
			if step != 0 && !showsHistory {
				return usererr.Errorf(api.ExitUsage, "--step needs --history").Hint("{form top --history 1h --step 5m}")
			}
			return a.withSwarm(ctx, func(c *client.Client) error {
				if showsHistory {
					h, err := usage.History(ctx, c, scope, length, step)
					if err != nil {
						return err
					}
					return cmp.Or(a.p.PrintResult(h, func(w io.Writer) { a.writeLoadHistory(w, h) }), usage.Incomplete(h.Problems))
				}
				top, err := usage.Top(ctx, c, scope)
				if err != nil {
					return err
				}
				if !once && !a.p.JSON && cli.IsTerminal(a.stdout) {
					return ignoreInterrupt(ctx, a.refreshTop(ctx, c, scope, top))
				}
				return cmp.Or(a.p.PrintResult(top, func(w io.Writer) { a.writeTop(w, top) }), usage.Incomplete(top.Problems))
			})
		},
	}
	c.Flags().BoolVarP(&scope.Host, "all", "a", false, "show all owners' guests on this node; needs its socket")
	c.Flags().BoolVar(&once, "once", false, "print the table once, also on a terminal")
	c.Flags().DurationVar(&length, "history", 0, "show averages of this much past time instead, up to 24h")
	c.Flags().DurationVar(&step, "step", 0, "the time of each average in --history (default: a 24th of it)")
	return c
}

// refreshTop redraws the terminal until ctx ends. It keeps the last table while the swarm does not answer.
func (a *app) refreshTop(ctx context.Context, c *client.Client, scope usage.Scope, top usage.Loads[usage.NodeLoad]) error {
	for at, trouble := time.Now(), usage.Incomplete(top.Problems); ; {
		var screen strings.Builder
		fmt.Fprintf(&screen, "%s, Ctrl-C ends\n", at.Format(time.TimeOnly))
		if trouble != nil {
			text, _, _ := client.Explain(trouble)
			fmt.Fprintln(&screen, "warning: "+text)
		}
		for _, p := range top.Problems {
			if p.Code == report.OneNode {
				fmt.Fprintln(&screen, p.Text)
			}
		}
		a.writeTop(&screen, top)
		lines := slices.Collect(strings.Lines(screen.String()))
		if _, height, err := term.GetSize(int(a.stdout.(*os.File).Fd())); err == nil && height > 3 && len(lines) >= height {
			lines = append(lines[:height-2:height-2], fmt.Sprintf("and %d more; to see all, add --once\n", len(lines)-height+2))
		}
		const clearScreen = "\x1b[H\x1b[2J"
		if _, err := io.WriteString(a.stdout, clearScreen+strings.Join(lines, "")); err != nil || !wakeup.Sleep(ctx, topInterval) {
			return cmp.Or(err, ctx.Err())
		}
		next, err := usage.Top(ctx, c, scope)
		trouble = cmp.Or(err, usage.Incomplete(next.Problems))
		if err == nil {
			top, at = next, time.Now()
		} else if ctx.Err() != nil || client.ExitCode(err) == api.ExitNotFound {
			return err
		}
	}
}

var loadHeader = []string{"CPU", "MEMORY", "DISK", "RETAINED", "READ/S", "WRITE/S", "NET IN/S", "NET OUT/S"}

// loadCells leaves empty what was not measured.
func loadCells(l api.Load, source string, hasVM bool) []string {
	cells := make([]string, len(loadHeader))
	cells[2], cells[3] = phrase.Bytes(l.DiskBytes+l.StandbyBytes), phrase.Bytes(l.RetainedBytes)
	if hasVM && source != string(receipt.Fake) {
		cells[0], cells[1] = fmt.Sprintf("%.0f%%", 100*l.CPUCores), phrase.Bytes(l.MemoryBytes)
	}
	if hasVM && source == string(receipt.Measured) {
		for i, rate := range []float64{l.ReadRate, l.WriteRate, l.ReceiveRate, l.SendRate} {
			cells[4+i] = phrase.Bytes(uint64(max(rate, 0)))
		}
	}
	return cells
}

func (a *app) writeTop(w io.Writer, top usage.Loads[usage.NodeLoad]) {
	var rows [][]string
	for _, r := range top.Replicas {
		place, state := r.Owner.Short(), r.State
		if !top.Host {
			place = a.nodeName(r.Node)
		}
		if r.Asleep {
			state = "asleep"
		}
		if r.Source != string(receipt.Measured) {
			state += " (" + r.Source + ")"
		}
		cells := loadCells(r.Load, r.Source, r.State == api.LoadRunning)
		if cells[0] != "" {
			cells[0], cells[1] = fmt.Sprintf("%s of %d%%", cells[0], 100*r.ReservedCPUs), memoryText(r.Load.MemoryBytes, r.ReservedMemory)
		}
		rows = append(rows, append([]string{fmt.Sprintf("%s/%d", cmp.Or(r.Name, r.Instance), r.Slot), place, state}, cells...))
	}
	cli.Table(w, append([]string{"REPLICA", placeHeader(top.Host), "STATE"}, loadHeader...), rows)
}

// memoryText compares a VM's use of the host's memory with the guest's size. The use includes QEMU's own
// memory, so it can be the larger figure.
func memoryText(used, size uint64) string {
	if used > size {
		return fmt.Sprintf("%s (%s guest + QEMU)", phrase.Bytes(used), phrase.Bytes(size))
	}
	return phrase.Bytes(used) + " of " + phrase.Bytes(size)
}

func placeHeader(isHost bool) string {
	if isHost {
		return "OWNER"
	}
	return "NODE"
}

func (a *app) writeLoadHistory(w io.Writer, h usage.Loads[usage.NodeSeries]) {
	var rows [][]string
	for _, s := range h.Replicas {
		place := s.Owner.Short()
		if !h.Host {
			place = a.nodeName(s.Node)
		}
		for _, p := range s.Points {
			row := []string{fmt.Sprintf("%s/%d", cmp.Or(s.Name, s.Instance), s.Slot), place, p.Time.Local().Format("01-02 15:04")}
			rows = append(rows, append(row, loadCells(p.Load, s.Source, p.Load.MemoryBytes > 0)...))
		}
	}
	cli.Table(w, append([]string{"REPLICA", placeHeader(h.Host), "FROM"}, loadHeader...), rows)
}
