package proc

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/sim/scenario"
)

// countedEvents are the events that a scenario's "sometimes" may name in these tiers.
var countedEvents = []string{
	"a machine outlived its daemon", "a write failed", "crash", "cut", "disk errors", "disk full",
	"disk hung", "heal", "kill", "partition", "reinstall", "restart", "slow", "stall", "suspend",
}

// Refuse returns an error that names each part of a plan that the tier cannot carry out or check.
func Refuse(p *scenario.Plan, tier string) error {
	var cannot []string
	no := func(is bool, format string, args ...any) {
		if word := fmt.Sprintf(format, args...); is && !slices.Contains(cannot, word) {
			cannot = append(cannot, word)
		}
	}
	no(len(p.Tiers) > 0 && !slices.Contains(p.Tiers, tier), "a scenario that is only for %s", strings.Join(p.Tiers, ", "))
	no(p.Nodes > MaxNodes, "%d nodes (at most %d)", p.Nodes, MaxNodes)
	if tier == TierVM {
		n := maxVMsOf(p)
		no(n > MaxMachines, "%d VMs (at most %d)", n, MaxMachines)
	}
	no(p.Drift != 0, "drift")
	no(p.Domains != 0, "domains")
	no(p.Scenario.Liars > 0, "liars")
	no(p.Scenario.Newcomers > 0, "newcomers")
	no(p.Workload.Changes != scenario.Span{}, "workload.changes")
	no(p.Workload.Replicate != "", "workload.replicate")
	no(p.Workload.Site && linkConfigOf(p) != nil, "workload.site with delayed, duplicated or damaged frames")
	no(p.Workload.Site && p.End > maxSiteRun, "workload.site for more than %v", maxSiteRun)
	e := p.Expect
	no(e.Deaths > 0, "expect.deaths")
	no(e.Moves != "", "expect.moves")
	no(e.Takeovers != "", "expect.takeovers")
	no(e.Budget, "expect.takeover-budget")
	no(e.Alive, "expect.no-false-deaths")
	no(e.Sides > 0, "expect.side-serves")
	no(e.Stops > 0, "expect.side-stops")
	no(e.Always, "expect.served-always")
	no(e.Slept, "expect.sleepers-take-nothing")
	no(e.Delivery > 0, "expect.delivery-p99")
	no(e.Sends > 0, "expect.sends")
	no(e.Keys > 0, "expect.keys")
	for _, w := range p.Sometimes {
		no(!slices.Contains(countedEvents, w), "sometimes: %s", w)
	}
	for _, s := range p.Steps {
		no(!slices.Contains(verbs, s.Do) || tier == TierVM && s.Do == "disk-full" && !p.Workload.Site, "%s", s.Do)
		no(s.Kind == "machine" && tier != TierVM, "%s with kind machine", s.Do)
		no(s.Operators != "", "%s with operators", s.Do)
		no(s.PackMiB != 0, "%s with pack-mib", s.Do)
		no(s.Node == scenario.Clogged, "node: clogged")
	}
	if len(cannot) == 0 {
		return nil
	}
	return fmt.Errorf("scenario %s: the %s tier cannot do: %s", p.Name, tier, strings.Join(cannot, "; "))
}

// maxSiteRun keeps a visitor below the 65,535 rows of a fake VM.
const maxSiteRun = 2 * time.Hour

// needsRealDisks reports whether a plan's faults may need more of a disk than a file system in memory has.
func needsRealDisks(p *scenario.Plan) bool {
	return p.Workload.Site || slices.ContainsFunc(p.Steps, func(s scenario.Step) bool { return s.Do == "disk-errors" || s.Do == "disk-hang" })
}

const maxDrawnReplicas = 3

// maxVMsOf returns an upper bound on the VMs of a plan: the workload, plus every step that ships or
// scales.
func maxVMsOf(p *scenario.Plan) int {
	n := p.Workload.Instances.Of(p.Nodes) * p.Workload.Replicas
	for _, s := range p.Steps {
		if s.Do == "ship" || s.Do == "scale" {
			n += cmp.Or(s.Replicas, maxDrawnReplicas)
		}
	}
	return n
}

// verbs lists the verbs that these tiers carry out, sorted.
var verbs = []string{
	"bounce", "change", "clock-jump", "crash", "cut", "delete", "disk-errors", "disk-full", "disk-hang", "drain", "heal", "isolate", "kill",
	"loss", "partition", "reinstall", "scale", "ship", "slow", "stall", "start", "suspend", "undrain",
}
