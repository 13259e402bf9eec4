package explain

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Explanation tells why the replicas of an instance are where they are, as one
// node sees it.
type Explanation struct {
	Now    time.Duration // Input.Now
	Nodes  []Judged      // all nodes, sorted by key
	Slots  []SlotWhy
	Budget plan.Budget
}

// Judged describes how placement sees one node for one instance.
type Judged struct {
	Node   stmt.Key
	Domain string // its failure domain; empty if it shares none
	Weight uint64 // its weight in the ranking
	Reason string // why it may not run the instance, to follow its name; empty if it may
}

// SlotWhy explains the placement of one slot.
type SlotWhy struct {
	Slot   int
	Keeper stmt.Key   // the holder; zero if the slot is vacant
	Rank   []stmt.Key // the nodes that may run it, best first
	// Due is the time since boot at which this node acts on the slot if nothing changes. Zero means
	// never.
	Due time.Duration
	Why []string // lines for people
}

// Placement tells why each slot of s is where it is, and what happens next according to in.Timers.
func Placement(in plan.Input, s *appspec.Spec) Explanation {
	s = world.ActiveSpec(s)
	in.World = in.World.WithCaches()
	x := &explainer{Survey: world.Survey{World: in.World}, self: in.Self, now: in.Now, outlook: plan.OutlookOf(in, s)}
	out := Explanation{Now: in.Now, Nodes: assessNodes(x.World, s), Budget: x.outlook.Budget}
	claims := x.World.WithoutStale(x.World.Claims[s.ID])
	candidates := x.World.CandidateNodes(s)
	excluded := map[stmt.Key]bool{}
	for _, n := range out.Nodes {
		excluded[n.Node] = n.Reason != ""
	}
	for slot := range s.Replicas {
		e := SlotWhy{Slot: slot, Rank: slices.DeleteFunc(place.Rank(*s, slot, candidates, x.outlook.Held), func(k stmt.Key) bool { return excluded[k] })}
		if h := x.World.SlotHolders(s, claims, slot); len(h) > 0 {
			x.explainHeld(&e, s, claims, h)
		} else {
			x.explainVacant(&e, s, claims)
		}
		if r, copied := x.World.CopiesOf(s, slot, 0); copied {
			e.addLine("%s", r.Text)
		}
		out.Slots = append(out.Slots, e)
	}
	return out
}

// explainer puts the outlook of the node self into words.
type explainer struct {
	world.Survey
	self    stmt.Key
	now     time.Duration
	outlook plan.Outlook
}

func (e *SlotWhy) addLine(format string, args ...any) {
	e.Why = append(e.Why, fmt.Sprintf(format, args...))
}

func (x *explainer) explainHeld(e *SlotWhy, s *appspec.Spec, claims, holders []crdt.Claim) {
	holder := holders[0]
	e.Keeper = holder.Node
	e.addLine("%s has claimed it, generation %d", x.World.NodeName(holder.Node), holder.Generation)
	for _, c := range claims {
		switch {
		case c.Slot != e.Slot || c.Node == holder.Node:
		case x.World.IsDead(c.Node):
			e.addLine("%s ran it and does not answer", x.World.NodeName(c.Node))
		case c.Ready && !holder.Ready:
			e.addLine("%s serves it until the new replica is ready", x.World.NodeName(c.Node))
		case c.Phase == crdt.ClaimFailed:
			e.addLine("it failed on %s", x.World.NodeName(c.Node))
		default:
			e.addLine("%s is releasing its claim", x.World.NodeName(c.Node))
		}
	}
	if over := x.ExcessOf(s, e.Slot); over.Why != "" {
		e.addLine("%s", over.Why)
	} else if holder.Why().Code == codes.ChangeRefused && holder.SpecGeneration < s.Generation {
		e.addLine("it keeps its old settings: %s", holder.Reason)
	}
	switch move := x.outlook.Slots[e.Slot].Move; {
	case move.Node.IsZero():
	case move.Node != x.self:
		e.addLine("the ranking prefers %s: the replica moves there if the ranking stays the same for %v", x.World.NodeName(move.Node), x.outlook.Budget.Window)
	default:
		e.Due = move.Due
		e.addLine("the ranking prefers %s: the replica moves there in %v", x.World.NodeName(move.Node), x.timeUntil(e.Due))
	}
}

func (x *explainer) explainVacant(e *SlotWhy, s *appspec.Spec, claims []crdt.Claim) {
	for _, c := range claims {
		switch {
		case c.Slot != e.Slot:
		case x.World.IsDead(c.Node):
			e.addLine("%s ran it and has not answered for %v", x.World.NodeName(c.Node), x.timeSince(x.World.Dead[c.Node]))
		case c.Phase == crdt.ClaimFailed && !world.IsOutdatedFailure(s, c):
			e.addLine("it failed on %s: %s", x.World.NodeName(c.Node), cmp.Or(c.Reason, "no reason given"))
		case c.Ready && x.World.MustLeave(s, c):
			e.addLine("%s serves it until another node takes over", x.World.NodeName(c.Node))
		case c.Ready:
			e.addLine("%s serves it", x.World.NodeName(c.Node))
		}
	}
	next, over := x.outlook.Slots[e.Slot], x.ExcessOf(s, e.Slot).Why
	node, stranded := x.World.DeadVolumeHolder(s, claims, e.Slot)
	switch {
	case world.UnsupportedReason(s) != "":
		e.addLine("no node may run it: %s", world.UnsupportedReason(s))
	case next.IsCopied: // Explain adds the state of the takeover
	case s.Phase == appspec.PhaseStopped:
		if s.Expired {
			e.addLine("its lifetime has ended")
		} else {
			e.addLine("its owner has stopped it")
		}
	case place.OutOfBounds(*s) != "":
		e.addLine("no node can run it: %s", place.OutOfBounds(*s))
	case x.World.MinorityReason(s) != "":
		e.addLine("this side of the partition does not start it: this node %s", x.World.MinorityReason(s))
	case over != "":
		e.addLine("it is %s", over)
	case next.AwaitsHandover:
		e.addLine("its node is draining and hands over another replica first")
	case stranded && !x.World.MayRun(s, node):
		e.addLine("it %s", awaitedVolumesText(x.World, s, node).text)
	case stranded:
		e.addLine("it waits for %s, which has its data; form restore gives a backup to another node; to start empty on another node, remove that node from the network: form node forget %s",
			x.World.NodeName(node), x.World.NodeName(node))
	case len(next.Turns) == 0:
		e.addLine("no node can run it: every eligible node already has a replica, has failed to run one, or has no room")
	default:
		x.explainTurns(e, next)
	}
}

const maxExplainedTurns = 3

func (x *explainer) explainTurns(e *SlotWhy, next plan.SlotOutlook) {
	for i, turn := range next.Turns {
		if turn.Node == x.self {
			e.Due = max(turn.Due, x.now)
		}
		if i < maxExplainedTurns {
			e.addLine("%s claims it in %v", x.World.NodeName(turn.Node), x.timeUntil(turn.Due))
		}
	}
	if more := len(next.Turns) - maxExplainedTurns; more > 0 {
		e.addLine("if they do not, %d more nodes follow at intervals of %v", more, next.Interval)
	}
}

// timeUntil returns the time left until due, rounded up to seconds.
func (x *explainer) timeUntil(due time.Duration) time.Duration {
	return max(0, due-x.now+time.Second-1).Truncate(time.Second)
}

// timeSince returns the time since at, rounded down to seconds.
func (x *explainer) timeSince(at time.Duration) time.Duration {
	return max(0, x.now-at).Truncate(time.Second)
}

// assessNodes tells for every node, in key order, whether it may run s. It does not check the free
// capacity of nodes that already run s.
func assessNodes(w world.World, s *appspec.Spec) []Judged {
	used := w.UsageByNode()
	runs := map[stmt.Key]bool{}
	for _, c := range w.Claims[s.ID] {
		if c.Phase != crdt.ClaimFailed {
			runs[c.Node] = true
		}
	}
	out := make([]Judged, 0, len(w.Nodes))
	for i := range w.Nodes {
		n := &w.Nodes[i]
		reason := w.IneligibleReason(n, s)
		switch {
		case reason != "":
		case w.IsDead(n.Key):
			reason = "does not answer"
		case n.Draining:
			reason = "is draining"
		case !runs[n.Key]:
			reason = cmp.Or(world.NoRoomReason(n, used[n.Key], s), w.LimitReason(n, s, place.Need(*s)))
		}
		c := world.BelievedCandidate(s, n)
		out = append(out, Judged{Node: n.Key, Domain: domainText(c), Weight: c.Weight(), Reason: reason})
	}
	return out
}

// domainText describes the failure domain of a node. It is empty if the node shares none.
func domainText(c place.Candidate) string {
	switch d := place.DomainOf(c); {
	case d.Name != "":
		return d.Name
	case d.Key != c.Key:
		return "operator " + d.Key.String()
	}
	return ""
}
