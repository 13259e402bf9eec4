package plan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Change is the kind of a Decision.
type Change string

// The changes that a node makes to the replicas that it runs.
const (
	Started    Change = "started"     // a replica that no node ran
	Asked      Change = "asked"       // for the lease of a replica that no known node runs
	TookOver   Change = "took-over"   // from a node that no longer runs it
	Moved      Change = "moved"       // to this node; the old one serves until it is ready here
	TookBack   Change = "took-back"   // from the node that ran it while this one was away
	GaveBack   Change = "gave-back"   // to the node that ran it before and has returned
	HandedOver Change = "handed-over" // to the node where it has become ready
	Trimmed    Change = "trimmed"     // a surplus replica: another node runs it
	Released   Change = "released"    // this node gives up the replica
	Stopped    Change = "stopped"     // its disk is kept
	Resumed    Change = "resumed"     // after Stopped, or after Released was undone
	Restarted  Change = "restarted"   // for a change that its owner made
	Undid      Change = "undid"       // a release that did not become ready
)

// Decision is one change that this node makes to the replicas it runs, and why.
type Decision struct {
	Slot
	Change Change
	// Other is the node that ran the replica before, or that runs it from now on. It is zero if
	// there is none.
	Other stmt.Key
	// Silent is the time since which Other has not answered, from World.Dead. It is zero if Other
	// answers.
	Silent time.Duration
	// Reason is shown to people. It may be empty if Change and Other explain enough.
	Reason string
}

// Text describes the decision as the rest of a sentence that begins with the node's name. replica
// is the replica's name, name returns a node's name, and now is on the clock of Input.Now.
func (d Decision) Text(replica string, now time.Duration, name func(stmt.Key) string) string {
	reason := d.Reason
	if d.Silent != 0 && now-d.Silent < time.Second { // the owner has ordered the takeover, or another node noticed first
		reason = name(d.Other) + " does not answer"
	} else if d.Silent != 0 {
		reason = fmt.Sprintf("%s had not answered for %s", name(d.Other), FormatDuration(now-d.Silent))
	}
	return d.describeChange(replica, name) + wording.WithSeparator(": ", reason)
}

func (d Decision) describeChange(replica string, name func(stmt.Key) string) string {
	switch {
	case d.Change == Started:
		return "started " + replica
	case d.Change == Asked:
		return "asked the voters for the lease of " + replica + ", and starts it once a majority agrees"
	case d.Change == TookOver && d.Silent == 0 && !d.Other.IsZero():
		return fmt.Sprintf("took over %s from %s", replica, name(d.Other))
	case d.Change == TookOver:
		return "took over " + replica
	case d.Change == Moved:
		return fmt.Sprintf("is taking over %s from %s", replica, name(d.Other))
	case d.Change == TookBack:
		return fmt.Sprintf("took %s back from %s", replica, name(d.Other))
	case d.Change == GaveBack:
		return fmt.Sprintf("gave %s back to %s", replica, name(d.Other))
	case d.Change == HandedOver:
		return fmt.Sprintf("handed %s over to %s", replica, name(d.Other))
	case d.Change == Trimmed:
		return fmt.Sprintf("stopped a surplus replica %s, which %s runs", replica, name(d.Other))
	case d.Change == Released && !d.Other.IsZero():
		return fmt.Sprintf("left %s to %s", replica, name(d.Other))
	case d.Change == Released:
		return "gave up " + replica
	case d.Change == Stopped:
		return "stopped " + replica
	case d.Change == Undid:
		return "returned " + replica + " to its previous release"
	case d.Change == Resumed:
		return "started " + replica + " again"
	}
	return "restarted " + replica
}

// FormatDuration formats a duration in whole seconds, minutes or hours.
func FormatDuration(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", max(0, int(d/time.Second)))
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", int(d/time.Minute))
	}
	return fmt.Sprintf("%d h", int(d/time.Hour))
}

// recordReason notes why the planner acts on a slot. The note becomes a Decision if the node's
// claim changes.
func (p *planner) recordReason(d Decision) {
	if p.reasons == nil {
		p.reasons = map[Slot]Decision{}
	}
	p.reasons[d.Slot] = d
}

// vacancyDecision explains why this node can claim a slot, from the latest other claim on it.
func (p *planner) vacancyDecision(s *appspec.Spec, claims []crdt.Claim, slot int) Decision {
	d := Decision{Slot: Slot{s.ID, slot}, Change: Started}
	if s.Partition == appspec.PartitionFence {
		d.Change = Asked
	}
	var latest uint64
	for _, c := range claims {
		if c.Slot != slot || c.Generation < latest || c.Node == p.Self {
			continue
		}
		latest = c.Generation
		d.Change, d.Other, d.Silent, d.Reason = TookOver, c.Node, p.World.Dead[c.Node], ""
		switch n := p.World.NodeRecord(c.Node); {
		case d.Silent != 0:
		case c.Phase == crdt.ClaimFailed:
			d.Reason = "it failed there: " + cmp.Or(c.Reason, "no reason is known")
		case world.IsStoppedByMinority(s, c):
			d.Reason = "it is stopped there: " + c.Reason
		case n != nil && nodelabel.Unwritable(n.Labels):
			d.Reason = "that node " + nodelabel.DescribeUnwritable(n.Labels)
		case n != nil && n.Draining:
			d.Reason = "that node is draining"
		default:
			d.Reason = c.Reason
		}
	}
	return d
}

func (p *planner) supersededDecision(s *appspec.Spec, c, holder crdt.Claim) Decision {
	d := Decision{Slot: Slot{c.Instance, c.Slot}, Change: Trimmed, Other: holder.Node}
	switch {
	case world.HasSingleReplica(s) && c.Generation%2 == 0 && holder.Generation%2 == 1: // odd: has the data; see takeback.go
		d.Change, d.Reason = GaveBack, "that node has the replica's data"
	case c.Why().Code == codes.HandsOver:
		d.Change = HandedOver
	}
	return d
}

// collectDecisions fills Output.Decisions by comparing this node's old claims with its new ones.
func (p *planner) collectDecisions() {
	had, has := p.oldClaims, p.out.Claims
	slices.SortFunc(had, compareSlots)
	for len(had)+len(has) > 0 {
		var before, after *crdt.Claim
		switch {
		case len(had) == 0 || len(has) > 0 && compareSlots(has[0], had[0]) < 0:
			after, has = &has[0], has[1:]
		case len(has) == 0 || compareSlots(had[0], has[0]) < 0:
			before, had = &had[0], had[1:]
		default:
			before, after, had, has = &had[0], &has[0], had[1:], has[1:]
		}
		if d, ok := p.decisionBetween(before, after); ok {
			p.out.Decisions = append(p.out.Decisions, d)
		}
	}
}

// decisionBetween returns the change between two claims on one slot. One of them may be nil.
func (p *planner) decisionBetween(before, after *crdt.Claim) (Decision, bool) {
	isReleased := func(c *crdt.Claim) bool { return c == nil || c.Phase == crdt.ClaimDraining }
	switch {
	case isReleased(after):
		if isReleased(before) || before.Phase == crdt.ClaimFailed {
			return Decision{}, false
		}
		d := p.reasons[Slot{before.Instance, before.Slot}]
		d.Slot, d.Change = Slot{before.Instance, before.Slot}, cmp.Or(d.Change, Released)
		return d, true
	case before == nil || after.Generation > before.Generation:
		d, ok := p.reasons[Slot{after.Instance, after.Slot}]
		return d, ok
	}
	d := Decision{Slot: Slot{after.Instance, after.Slot}}
	switch {
	case isStoppingOrStopped(after) && !isStoppingOrStopped(before):
		d.Change, d.Reason = Stopped, strings.TrimPrefix(strings.TrimPrefix(after.Reason, reasonStopping), ": ")
		d.Reason = cmp.Or(d.Reason, lastSigner(p.World, after.Instance)+" stopped it")
	case isStoppingOrStopped(before) && !isStoppingOrStopped(after), isReleased(before):
		d.Change = Resumed
	case after.Release.Undone != "" && (before.Release.Undone == "" || before.Release.Trial != after.Release.Trial):
		d.Change, d.Reason = Undid, after.Release.Undone
	case after.Why().Code == codes.Switching && before.Pack != after.Pack:
		d.Change, d.Reason = Restarted, lastSigner(p.World, after.Instance)+" released another pack"
	case after.Phase == crdt.ClaimLaunching && after.StartedAt == 0 && before.StartedAt != 0 && after.SpecGeneration > before.SpecGeneration:
		d.Change, d.Reason = Restarted, lastSigner(p.World, after.Instance)+" changed it"
		if before.Pack != after.Pack {
			d.Reason = lastSigner(p.World, after.Instance) + " released another pack"
		}
	default:
		return d, false
	}
	return d, true
}

func lastSigner(w world.World, instance string) string {
	at, known := slices.BinarySearchFunc(w.Instances, instance, func(s appspec.Spec, id string) int { return strings.Compare(s.ID, id) })
	if known && w.Instances[at].Expired {
		return "the end of its lifetime"
	}
	if !known || w.Instances[at].ChangedBy.IsZero() || w.Instances[at].ChangedBy == w.Instances[at].Owner {
		return "its owner"
	}
	s := &w.Instances[at]
	if w.Device != nil {
		if name := w.Device(s.Owner, s.ChangedBy); name != "" {
			return "its owner's device " + name
		}
	}
	return "the delegate " + s.ChangedBy.Short()
}

func removalReason(w world.World, c crdt.Claim) string {
	if c.Owner.IsZero() || w.Admitted == nil || w.Admitted(c.Owner) || w.Deleted != nil && w.Deleted(c.Owner, c.Instance) {
		return reasonDeleted
	}
	return reasonOwnerRemoved
}

// isStoppingOrStopped reports whether the VM of a claim is stopped or being stopped.
func isStoppingOrStopped(c *crdt.Claim) bool {
	return c.Phase == crdt.ClaimStopped || c.Phase == crdt.ClaimRunning && c.Why().Code == codes.Stopping
}
