package main

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	storerun "github.com/formthefog/formation/store/run"
)

// copiesHeader names the cells of copiesCells.
var copiesHeader = []string{"COPIES", "TAKEOVER", "AT RISK"}

// copiesCells sums up the copies of an instance's least protected replica. The holder's own counts.
func copiesCells(i api.Instance) []string {
	if len(i.Protection) == 0 {
		if appinfo.LacksCopies(i) {
			return []string{"off", "", string(world.LossEverything)}
		}
		return make([]string, len(copiesHeader))
	}
	losses := []world.Loss{world.LossNothing, world.LossSeconds, world.LossSinceTime, world.LossEverything}
	counted := slices.DeleteFunc(slices.Clone(i.Protection), func(p api.Protection) bool { return !mayHaveData(i, p) || appinfo.HasNoData(i, p.Slot) })
	if len(counted) == 0 {
		counted = i.Protection
	}
	worst, inStep, takeover := counted[0], appspec.MaxCopies, "automatic"
	for _, p := range counted {
		if slices.Index(losses, p.Loss) > slices.Index(losses, worst.Loss) {
			worst = p
		}
		if p.HolderAbsent || p.Holder.IsZero() {
			inStep = min(inStep, p.InStep)
		} else {
			inStep = min(inStep, p.InStep+1)
		}
		if p.Successor.IsZero() || p.LacksRoom {
			takeover = "none"
		} else if !p.Automatic && takeover != "none" {
			takeover = "manual"
		}
	}
	risk := string(worst.Loss)
	if !hasCopiedData(i) {
		takeover, risk = "", string(world.LossNothing)
	} else if worst.Loss == world.LossSinceTime && worst.LossSince != nil {
		risk = "writes since " + phrase.Time(worst.LossSince)
	} else if worst.Loss == world.LossSinceTime {
		risk = "recent writes"
	}
	return []string{fmt.Sprintf("%d/%d", inStep, worst.Wanted+1), takeover, risk}
}

// hasCopiedData reports whether the copies of an instance have something to protect.
func hasCopiedData(i api.Instance) bool {
	return slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return !appinfo.RisksNothing(i, p) })
}

// mayHaveData is false for a replica that no node has started, which has nothing to lose.
func mayHaveData(i api.Instance, p api.Protection) bool {
	return p.Epoch != 0 || !p.Holder.IsZero() || len(i.StrandedOn) > 0 ||
		slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == p.Slot })
}

func replicateText(s api.Spec) string {
	return storerun.Replication{Mode: s.Replicate, Copies: s.Copies}.String()
}

// writeCopies lists the standbys of an instance, and its moves that are not done.
func (a *app) writeCopies(w io.Writer, i api.Instance) {
	var rows [][]string
	var lines []string
	for _, p := range i.Protection {
		for _, c := range p.Copies {
			rows = append(rows, []string{strconv.Itoa(p.Slot), a.nodeName(c.Node), string(c.State), phrase.Bytes(c.BehindBytes), phrase.Time(c.InStepAt), c.Problem})
		}
		text := p.Text
		if appinfo.HasNoData(i, p.Slot) && !p.HolderAbsent && !p.Waiting {
			text = fmt.Sprintf("%d of %d standbys in step; it has no data so far", p.InStep, p.Wanted)
		}
		lines = append(lines, fmt.Sprintf("replica %d: %s", p.Slot, text))
	}
	for _, m := range i.Moves {
		switch m.State {
		case explain.MovePending:
			lines = append(lines, fmt.Sprintf("replica %d: a move is under way", m.Slot))
		case explain.MoveFailed:
			lines = append(lines, fmt.Sprintf("replica %d: its last move failed: %s", m.Slot, m.Failure))
		}
	}
	if len(rows) > 0 {
		fmt.Fprintln(w)
		cli.Table(w, []string{"REPLICA", "STANDBY", "COPY", "BEHIND", "IN STEP AT", "PROBLEM"}, rows)
	}
	if len(lines) > 0 {
		fmt.Fprintf(w, "\n%s\n", strings.Join(lines, "\n"))
	}
}

// replicateFlag is --replicate.
type replicateFlag storerun.Replication

// addFlag adds the flag. scope ends its description.
func (r *replicateFlag) addFlag(f *pflag.FlagSet, scope string) {
	f.Var(r, "replicate", "keep copies of the data on other nodes: sync, strict, async or off; sync,copies=2 also sets their number"+scope)
}

func (r *replicateFlag) Set(text string) error {
	parsed, err := storerun.ParseReplication(text)
	*r = replicateFlag(parsed)
	return err
}

func (r *replicateFlag) String() string { return storerun.Replication(*r).String() }
func (r *replicateFlag) Type() string   { return "MODE" }
