package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Explanation tells why the replicas of an instance are where they are, as one
// node sees it.
type Explanation struct {
	Now    time.Duration // Input.Now
	Nodes  []Judged      // all nodes, sorted by key
	Slots  []SlotWhy
	Budget Budget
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

// Budget shows how much of its takeover and move budgets a node has used.
type Budget struct {
	Takeovers   int // in the last minute, of TakeoverBudget
	RepairBytes int64
	Moves       int // in the last window, of MoveBudget
	Window      time.Duration
}

// Explain tells why each slot of s is where it is, and what happens next according to in.Timers.
func Explain(in Input, s *appspec.Spec) Explanation {
	s = activeSpec(s)
	p := newPlanner(in)
	out := Explanation{Now: p.Now, Nodes: p.World.assessNodes(s), Budget: Budget{Moves: len(p.out.Timers.Moves), Window: p.Hysteresis}}
	for _, r := range p.out.Timers.Repairs {
		if r.Slot {
			out.Budget.Takeovers++
		}
		out.Budget.RepairBytes += r.Bytes
	}
	claims := p.World.WithoutStale(p.World.Claims[s.ID])
	candidates := p.World.candidateNodes(s)
	_, held := p.findVacantSlots(s, claims)
	turns := map[int][]stmt.Key{}
	for _, v := range p.findVacancies(s, claims) {
		turns[v.slot] = v.turns
	}
	excluded := map[stmt.Key]bool{}
	for _, n := range out.Nodes {
		excluded[n.Node] = n.Reason != ""
	}
	for slot := range s.Replicas {
		e := SlotWhy{Slot: slot, Rank: slices.DeleteFunc(place.Rank(*s, slot, candidates, held), func(k stmt.Key) bool { return excluded[k] })}
		if h := p.World.slotHolders(s, claims, slot); len(h) > 0 {
			p.explainHeld(&e, s, claims, h)
		} else {
			p.explainVacant(&e, s, claims, turns[slot])
		}
		if r, copied := p.World.CopiesOf(s, slot, 0); copied {
			e.addLine("%s", r.Text)
		}
		out.Slots = append(out.Slots, e)
	}
	return out
}

func (e *SlotWhy) addLine(format string, args ...any) {
	e.Why = append(e.Why, fmt.Sprintf(format, args...))
}

func (p *planner) explainHeld(e *SlotWhy, s *appspec.Spec, claims, holders []crdt.Claim) {
	holder := holders[0]
	e.Keeper = holder.Node
	e.addLine("%s has claimed it, generation %d", p.World.nodeName(holder.Node), holder.Generation)
	for _, c := range claims {
		switch {
		case c.Slot != e.Slot || c.Node == holder.Node:
		case p.World.isDead(c.Node):
			e.addLine("%s ran it and does not answer", p.World.nodeName(c.Node))
		case c.Ready && !holder.Ready:
			e.addLine("%s serves it until the new replica is ready", p.World.nodeName(c.Node))
		case c.Phase == crdt.ClaimFailed:
			e.addLine("it failed on %s", p.World.nodeName(c.Node))
		default:
			e.addLine("%s is releasing its claim", p.World.nodeName(c.Node))
		}
	}
	if over := p.excessOf(s, e.Slot); over.why != "" {
		e.addLine("%s", over.why)
	} else if holder.Why().Code == codes.ChangeRefused && holder.SpecGeneration < s.Generation {
		e.addLine("it keeps its old settings: %s", holder.Reason)
	}
	to, from, ok := p.findMove(s, claims)
	switch {
	case !ok || from.Slot != e.Slot || p.Hysteresis < 0:
	case to != p.Self:
		e.addLine("the ranking prefers %s: the replica moves there if the ranking stays the same for %v", p.World.nodeName(to), p.Hysteresis)
	default:
		e.Due = p.moveDue(s, from.Slot)
		e.addLine("the ranking prefers %s: the replica moves there in %v", p.World.nodeName(to), p.timeUntil(e.Due))
	}
}

func (p *planner) explainVacant(e *SlotWhy, s *appspec.Spec, claims []crdt.Claim, turns []stmt.Key) {
	for _, c := range claims {
		switch {
		case c.Slot != e.Slot:
		case p.World.isDead(c.Node):
			e.addLine("%s ran it and has not answered for %v", p.World.nodeName(c.Node), p.timeSince(p.World.Dead[c.Node]))
		case c.Phase == crdt.ClaimFailed && !isOutdatedFailure(s, c):
			e.addLine("it failed on %s: %s", p.World.nodeName(c.Node), cmp.Or(c.Reason, "no reason given"))
		case c.Ready && p.World.mustLeave(s, c):
			e.addLine("%s serves it until another node takes over", p.World.nodeName(c.Node))
		case c.Ready:
			e.addLine("%s serves it", p.World.nodeName(c.Node))
		}
	}
	over := p.excessOf(s, e.Slot).why
	node, stranded := p.World.deadVolumeHolder(s, claims, e.Slot)
	switch {
	case unsupportedReason(s) != "":
		e.addLine("no node may run it: %s", unsupportedReason(s))
	case p.isCopied(s, e.Slot): // Explain adds the state of the takeover
	case s.Phase == appspec.PhaseStopped:
		if s.Expired {
			e.addLine("its lifetime has ended")
		} else {
			e.addLine("its owner has stopped it")
		}
	case place.OutOfBounds(*s) != "":
		e.addLine("no node can run it: %s", place.OutOfBounds(*s))
	case p.World.minorityReason(s) != "":
		e.addLine("this side of the partition does not start it: this node %s", p.World.minorityReason(s))
	case over != "":
		e.addLine("it is %s", over)
	case p.awaitsEarlierHandover(s, claims, e.Slot):
		e.addLine("its node is draining and hands over another replica first")
	case stranded && !p.World.MayRun(s, node):
		e.addLine("it %s", p.World.awaitedVolumesText(s, node).text)
	case stranded:
		e.addLine("it waits for %s, which has its data; form restore gives a backup to another node; to start empty on another node, remove that node from the network: form node forget %s", p.World.nodeName(node), p.World.nodeName(node))
	case len(turns) == 0:
		e.addLine("no node can run it: every eligible node already has a replica, has failed to run one, or has no room")
	default:
		p.explainTurns(e, s, claims, turns)
	}
}

const maxExplainedTurns = 3

func (p *planner) explainTurns(e *SlotWhy, s *appspec.Spec, claims []crdt.Claim, turns []stmt.Key) {
	start, delay, perRank := p.takeoverSchedule(s, claims, e.Slot)
	for i, k := range turns {
		due := start + delay + time.Duration(i)*perRank
		if k == p.Self {
			if delay > 0 {
				due = max(due, p.repairDue(true, s.Pack))
			}
			e.Due = max(due, p.Now)
		}
		if i < maxExplainedTurns {
			e.addLine("%s claims it in %v", p.World.nodeName(k), p.timeUntil(due))
		}
	}
	if more := len(turns) - maxExplainedTurns; more > 0 {
		e.addLine("if they do not, %d more nodes follow at intervals of %v", more, perRank)
	}
}

// timeUntil returns the time left until due, rounded up to seconds.
func (p *planner) timeUntil(due time.Duration) time.Duration {
	return max(0, due-p.Now+time.Second-1).Truncate(time.Second)
}

// timeSince returns the time since at, rounded down to seconds.
func (p *planner) timeSince(at time.Duration) time.Duration {
	return max(0, p.Now-at).Truncate(time.Second)
}

// assessNodes tells for every node, in key order, whether it may run s. It does not check the free
// capacity of nodes that already run s.
func (w World) assessNodes(s *appspec.Spec) []Judged {
	used := w.usageByNode()
	runs := map[stmt.Key]bool{}
	for _, c := range w.Claims[s.ID] {
		if c.Phase != crdt.ClaimFailed {
			runs[c.Node] = true
		}
	}
	out := make([]Judged, 0, len(w.Nodes))
	for i := range w.Nodes {
		n := &w.Nodes[i]
		reason := w.ineligibleReason(n, s)
		switch {
		case reason != "":
		case w.isDead(n.Key):
			reason = "does not answer"
		case n.Draining:
			reason = "is draining"
		case !runs[n.Key]:
			reason = cmp.Or(noRoomReason(n, used[n.Key], s), w.limitReason(n, s, place.Need(*s)))
		}
		c := believedCandidate(s, n)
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
