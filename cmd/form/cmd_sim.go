package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/whole"
	"github.com/formthefog/formation/sim"
	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/page"
	"github.com/formthefog/formation/sim/record"
	"github.com/formthefog/formation/sim/scenario"
)

func newSimCommand(a *app) *cobra.Command {
	return newGroupCommand("sim", "simulate a swarm in virtual time", newSimListCommand(a), newSimRunCommand(a), newSimReplayCommand(a), newSimPlayCommand())
}

func newSimListCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "list the built-in scenarios", Args: noArgs(),
		RunE: func(*cobra.Command, []string) error {
			type line struct {
				Name  string `json:"name"`
				Nodes int    `json:"nodes"`
				About string `json:"about"`
			}
			all := []line{}
			for _, s := range sim.Library() {
				all = append(all, line{s.Name, s.Nodes, s.About})
			}
			return answerEach(a, all, func(l line) string { return fmt.Sprintf("%-20s %5d nodes  %s", l.Name, l.Nodes, l.About) })
		},
	}
}

// simFlags are the flags that form sim run and form sim replay share.
type simFlags struct {
	nodes int
	seed  uint64
	once  bool
	jsonl string // output file, or ""
	html  string // output file, or ""
	span  time.Duration
	tier  string
	logs  string
	base  string
}

func (f *simFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().IntVar(&f.nodes, "nodes", 0, "number of nodes (0: the scenario's default)")
	cmd.Flags().StringVar(&f.jsonl, "jsonl", "", "write the events to this file, one JSON object per line (with --seeds, of the last seed)")
	cmd.Flags().StringVar(&f.html, "html", "", "write the run to this file as a web page with a timeline")
	cmd.Flags().StringVar(&f.tier, "tier", tierDES,
		"simulator: des (virtual time), live (real hosts in virtual time), proc (real daemons; needs root) or vm (real VMs too)")
	cmd.Flags().DurationVar(&f.span, "for", 0, "run only this much of the scenario (0: all)")
	cmd.Flags().StringVar(&f.logs, "logs", "", "folder for the daemons' logs in the tiers proc and vm")
	cmd.Flags().StringVar(&f.base, "base", "", "CAR file with the base for the VMs of tier vm, or with the pack of a site")
	cmd.Flags().BoolVar(&f.once, "once", false, "skip the second run, which checks that the events repeat")
}

// loadPlan expands a scenario, given by name or file, with the flags.
func (f *simFlags) loadPlan(cmd *cobra.Command, name string) (*scenario.Plan, error) {
	s, err := findScenario(name)
	if err != nil {
		return nil, err
	}
	if cmd.Flags().Changed("nodes") && (f.nodes < scenario.MinNodes || f.nodes > scenario.MaxNodes) {
		return nil, usererr.Errorf(api.ExitUsage, "--nodes: %d is not between %d and %d", f.nodes, scenario.MinNodes, scenario.MaxNodes)
	}
	p, err := s.Expand(f.nodes, f.seed)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%v", err)
	}
	if !cmd.Flags().Changed("tier") && sim.Refuses(p) != nil && len(p.Tiers) > 0 {
		f.tier = p.Tiers[0]
	}
	switch {
	case f.span < 0:
		return nil, usererr.Errorf(api.ExitUsage, "--for: %v is negative", f.span)
	case f.span > p.End:
		return nil, usererr.Errorf(api.ExitUsage, "--for: %v is longer than the scenario, which lasts %v", f.span, p.End)
	case f.span > 0:
		p = p.Until(f.span)
	}
	return p, nil
}

// maxScenario is larger than any valid scenario file.
const maxScenario = 1 << 20

func findScenario(name string) (*scenario.Scenario, error) {
	if !strings.HasSuffix(name, ".yaml") {
		s, err := sim.Find(name)
		if err != nil {
			return nil, usererr.Errorf(api.ExitNotFound, "%v", err).Hint("choose a name from {form sim list}, or a file that ends in .yaml")
		}
		return s, nil
	}
	f, err := os.Open(name)
	if err != nil {
		return nil, usererr.Errorf(api.ExitNotFound, "%v", err)
	}
	defer func() { _ = f.Close() }() // read-only
	raw, err := io.ReadAll(io.LimitReader(f, maxScenario))
	if err != nil {
		return nil, err
	}
	s, err := scenario.Parse(name, raw)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%v", err)
	}
	return s, nil
}

func newSimRunCommand(a *app) *cobra.Command {
	var f simFlags
	var seeds int
	var noShrink bool
	cmd := &cobra.Command{
		Use: "run SCENARIO", Short: "run a scenario",
		Long: `Runs a scenario on formd's real decision code, with a simulated network, disks and VMs. SCENARIO
is a name from form sim list, or a file that ends in .yaml.

The same scenario, nodes and seed give the same events and the same hash; form checks this by
running twice. If an invariant breaks, form searches for the fewest steps that break it, prints
the command to replay them, and exits 1. If you interrupt it, form reports the run so far and
exits 1.

--tier live runs formd's real state and network code in virtual time, without VMs. Such a run is
not reproducible, so it runs once. It is the default for a scenario with a confidential instance.

--tier proc runs real daemons in real time, in temporary network namespaces and with the fake VM
driver. The same seed gives the same schedule, but there is no hash. It needs Linux, root, ip,
nft, and formd next to form or on PATH.

--tier vm also runs real VMs, under KVM or emulated, from the base in --base (make build and
scripts/base.sh create .cache/base.car). Nodes fail together with their VMs, and the checks read
what the VMs write. It also needs QEMU.`,
		Args: argsBetween(1, 1, "SCENARIO"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("seed") {
				f.seed = rand.Uint64()
			}
			if seeds < 1 || seeds > maxSeeds {
				return usererr.Errorf(api.ExitUsage, "--seeds: %d is not between 1 and %d", seeds, maxSeeds)
			}
			for range seeds {
				p, err := f.loadPlan(cmd, args[0])
				if err != nil {
					return err
				}
				if err := a.simulate(cmd.Context(), p, &f, !noShrink); err != nil {
					return err
				}
				f.seed++
			}
			return nil
		},
	}
	f.addFlags(cmd)
	cmd.Flags().Uint64Var(&f.seed, "seed", 0, "random seed (default: a new one each time)")
	cmd.Flags().IntVar(&seeds, "seeds", 1, "run this many seeds, starting at --seed, until one breaks an invariant")
	cmd.Flags().BoolVar(&noShrink, "no-shrink", false, "do not search for the fewest steps that break an invariant")
	return cmd
}

const maxSeeds = 1_000_000

func newSimReplayCommand(a *app) *cobra.Command {
	var f simFlags
	var only string
	cmd := &cobra.Command{
		Use: "replay SCENARIO --seed SEED", Short: "run a seed of a scenario again, or some of its steps",
		Long: `Repeats a run of form sim run, and lists its steps with their times. --only runs just some of
the steps.`,
		Args: argsBetween(1, 1, "SCENARIO"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("seed") {
				return usererr.Errorf(api.ExitUsage, "replay needs --seed").Hint("{form sim run} prints the seed of each run")
			}
			p, err := f.loadPlan(cmd, args[0])
			if err != nil {
				return err
			}
			if cmd.Flags().Changed("only") {
				keep, err := parseStepList(only, len(p.Steps))
				if err != nil {
					return err
				}
				p = p.Only(keep)
			}
			for _, s := range p.Steps {
				a.p.Note("step %v", s)
			}
			return a.simulate(cmd.Context(), p, &f, false)
		},
	}
	f.addFlags(cmd)
	cmd.Flags().Uint64Var(&f.seed, "seed", 0, "the seed of the run to repeat")
	cmd.Flags().StringVar(&only, "only", "", "run only these steps, by number: 3,7,12, or none")
	return cmd
}

// parseStepList parses --only for a plan with this many steps.
func parseStepList(only string, steps int) ([]int, error) {
	keep := []int{}
	if only == "none" {
		return keep, nil
	}
	for _, word := range strings.Split(only, ",") {
		n, err := strconv.Atoi(word)
		if err != nil || n < 0 || n >= steps {
			return nil, usererr.Errorf(api.ExitUsage, "--only: %q is not a step between 0 and %d", word, steps-1).Hint("for example: --only 3,7,12, or --only none")
		}
		keep = append(keep, n)
	}
	slices.Sort(keep)
	return slices.Compact(keep), nil
}

func (f *simFlags) writeRecording(r *record.Recording) error {
	if f.jsonl != "" {
		if err := writeSimFile(f.jsonl, r.Write); err != nil {
			return err
		}
	}
	if f.html != "" {
		return writeSimFile(f.html, func(w io.Writer) error { return page.Write(w, r) })
	}
	return nil
}

// writeSimFile replaces a file atomically. It writes directly to a pipe or a device.
func writeSimFile(name string, write func(io.Writer) error) error {
	if is, err := os.Stat(name); err == nil && !is.Mode().IsRegular() {
		out, err := os.OpenFile(name, os.O_WRONLY, 0)
		if err != nil {
			return usererr.Errorf(api.ExitUsage, "%v", err)
		}
		return errors.Join(write(out), out.Close())
	}
	var b bytes.Buffer
	if err := write(&b); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if err := whole.Write(name, b.Bytes(), 0o644); err != nil {
		return usererr.Errorf(api.ExitUsage, "%v", err)
	}
	return nil
}

// shrinkRuns limits the number of runs for shrinking a schedule.
const shrinkRuns = 300

func (a *app) runSim(ctx context.Context, p *scenario.Plan, f *simFlags, shrink bool) error {
	if err := sim.Refuses(p); err != nil {
		return unsupportedTierError(p, err)
	}
	r := sim.Run(ctx, p, "")
	if err := f.writeRecording(r.Recording); err != nil {
		return err
	}
	if !f.once && !r.Cut {
		if again := sim.Run(ctx, p, ""); again.Cut {
			a.p.Note("the second run was interrupted, so form could not check that the events repeat")
		} else {
			r.Compare(again)
		}
	}
	line := fmt.Sprintf("seed=%d nodes=%d steps=%d events=%d virtual=%v hash=%s", r.Seed, r.Nodes, r.Steps, r.Events, r.Virtual, r.Hash)
	if err := a.reportSimulation(r, r.Cut, line, r.Notes, r.Bad); err != nil || len(r.Bad) == 0 {
		return cmp.Or(err, ctx.Err())
	}
	replay := r.Replay()
	if shrink && ctx.Err() == nil {
		replay = a.shrinkSim(ctx, p, r.Bad[0].Of, replay)
	}
	if f.span > 0 {
		replay += fmt.Sprintf(" --for %v", f.span)
	}
	return usererr.Errorf(api.ExitFailed, "%s: %d broken", r.Scenario, len(r.Bad)).Hint("%s", replay)
}

// reportSimulation prints the result of a run in any tier: r with --json, or else "ok", "cut" or
// "failed" followed by line. The notes and the broken invariants go to stderr.
func (a *app) reportSimulation(r any, cut bool, line string, notes []string, bad []des.Broken) error {
	word := "ok"
	if cut {
		word = "cut"
	}
	if len(bad) > 0 {
		word = "failed"
	}
	err := a.p.PrintLine(r, word+" "+line)
	for _, n := range notes {
		a.p.Note("%s", n)
	}
	for _, b := range bad {
		a.p.Warn("%s", b)
	}
	return err
}

// shrinkSim searches for fewer steps that break the same invariant, and returns their replay
// command.
func (a *app) shrinkSim(ctx context.Context, p *scenario.Plan, of des.Invariant, replay string) string {
	a.p.Note("looking for the fewest of %d steps that break %s", len(p.Steps), of)
	if least := sim.Shrink(ctx, p, "", of, shrinkRuns); least != nil {
		return least.Replay()
	}
	return replay
}
