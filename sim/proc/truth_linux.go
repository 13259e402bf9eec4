package proc

import (
	"context"
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
)

// watchStatus compares the status of the site with the truth, now and every second until the faults end.
func (r *run) watchStatus(ctx context.Context) error {
	r.doAfter(askEvery, r.watchStatus)
	i, nodes, err := r.askBystander(ctx)
	wrong := r.findFalsehoods(i, nodes)
	if err != nil {
		wrong = []string{"no node tells the status"}
	}
	for _, rep := range i.Replicas {
		if rep.Ready && !rep.StartedAt.IsZero() {
			r.site.longestStart = max(r.site.longestStart, rep.ReadyAt.Sub(rep.StartedAt))
		}
	}
	since := map[string]time.Time{}
	for _, what := range wrong {
		began, isKnown := r.site.falseSince[what]
		if !isKnown {
			began = time.Now()
		}
		since[what] = began
		if began.IsZero() { // it has been reported
			continue
		}
		age := time.Since(began)
		r.site.longestFalse = max(r.site.longestFalse, age)
		if limit := r.Plan.Expect.Truthful; limit > 0 && age > limit {
			r.reportBroken(StatusTrue, "for %v, %s", age.Round(time.Second), what)
			since[what] = time.Time{}
		}
	}
	r.site.falseSince = since
	return nil
}

// findFalsehoods returns what a bystander's answers get wrong. A node that loses some packets may be called anything.
func (r *run) findFalsehoods(i instance, nodes []nodeEntry) (wrong []string) {
	say := func(is bool, format string, args ...any) {
		if is {
			wrong = append(wrong, fmt.Sprintf(format, args...))
		}
	}
	isServed := r.site.visitor.isServed()
	say(i.Status == "SUCCESS" && i.Reason == "" && !isServed, "the status has named no trouble, and the visitor has not been served")
	say(i.Status != "SUCCESS" && isServed, "the status has not been SUCCESS, and the visitor has been served")
	for _, n := range r.nodes {
		e, isAway := findEntry(nodes, n.key), !n.isUp() || r.isCutOff(n)
		say(isAway && e.Live == "alive", "n%d has been away, and listed as alive", n.i)
		say(!isAway && n.diskFault == "" && n.loss == 0 && e.Live == "dead", "n%d has been well, and listed as dead", n.i)
		// A node that keeps nothing for the site need not notice its disk.
		isNeeded := n.i == serverA || n.i == serverB || n.i == witnessNode
		say(isNeeded && n.diskFault != "" && e.Live == "alive" && !nodelabel.Unwritable(e.Labels), "n%d has been listed as well, despite: %s", n.i, n.diskFault)
		for _, p := range i.Protection {
			for _, c := range p.Copies {
				say(c.Node == n.key && c.State == crdt.CopyInStep && (isAway || n.diskFault != ""), "the copy on n%d has been called in step, and has got no writes", n.i)
			}
			say(isNeeded && p.Automatic && !p.HolderAbsent && (isAway || n.diskFault != ""), "a takeover has been called automatic, although n%d cannot take part", n.i)
		}
	}
	return wrong
}

// isCutOff reports whether no other node gets a node's packets.
func (r *run) isCutOff(n *node) bool {
	for o := range r.nodes {
		if o != n.i && !r.cuts[[2]int{n.i, o}] {
			return false
		}
	}
	return true
}
