package world

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// ReplicaCopies tells how well the data of one replica is protected, as one node sees it.
type ReplicaCopies struct {
	Slot int
	// Holder is the node of the newest record. HolderAbsent is true if that node does not answer, is
	// forgotten, has given the replica up, or is to be left because it cannot write to its disk.
	Holder       stmt.Key
	HolderAbsent bool
	// Standbys are the copies on other nodes than the holder, by node.
	Standbys []StandbyCopy
	InStep   int // of Standbys
	Wanted   int // the number of standbys that the spec asks for
	Voters   int // including the holder
	// OverQuota is true if the owner's quota has no room for a wanted standby.
	OverQuota bool
	// Automatic is true if a standby would take over and run the replica without the owner, should the holder die now.
	// LacksRoom is true if standbys have usable copies, and none of them could run it.
	Automatic, LacksRoom bool
	// Loss is what a takeover would lose if the holder never returned. LossSince goes with
	// LossSinceTime, in Unix seconds; 0 means unknown.
	Loss      Loss
	LossSince int64
	// UnsyncedSeconds is the age up to which a write that no program has synced is lost too; 0: up to a minute.
	UnsyncedSeconds int
	// Unsafe is true while the standbys lack the data of a restore.
	Unsafe bool
	// Waiting is true while a takeover, or the holder's own start, waits. Missing are the nodes that
	// must answer. NeedsOwner means that only the owner's Takeover helps if they never do.
	Waiting    bool
	Missing    []stmt.Key
	NeedsOwner bool
	// NeedsAcceptLoss is true if the holder is absent, and the copies that answer may lack confirmed writes.
	NeedsAcceptLoss bool
	// Takeover is the order that the owner would sign now, without AcceptLoss. Its Node is zero if no
	// node that answers has a usable copy and may hold the replica.
	Takeover appspec.Takeover
	// Text sums this up for people, in one line.
	Text string
}

// StandbyCopy is the state of one standby's copy.
type StandbyCopy struct {
	Node        stmt.Key
	State       crdt.CopyState
	BehindBytes uint64
	InStepAt    int64 // Unix seconds; 0: never, or unknown
	Problem     string
	Far         bool // it is in another region than the holder
}

// Loss is the data that a replica would lose with its holder.
type Loss string

// The losses, from the smallest to the largest.
const (
	LossNothing    Loss = "nothing"      // no confirmed write
	LossSeconds    Loss = "last-seconds" // REPLICATE async: the writes of the last few seconds
	LossSinceTime  Loss = "since"        // any writes after ReplicaCopies.LossSince
	LossEverything Loss = "everything"   // no other node has a usable copy
)

// DescribeLoss returns the loss as the object of "would lose".
func (r ReplicaCopies) DescribeLoss() string {
	unsynced := "the last minute"
	if r.UnsyncedSeconds > 0 && r.UnsyncedSeconds < 60 {
		unsynced = fmt.Sprintf("the last %d s", r.UnsyncedSeconds)
	}
	switch {
	case r.Loss == LossNothing:
		return "nothing but unsynced writes of " + unsynced
	case r.Loss == LossSeconds && r.UnsyncedSeconds == 2:
		return "the writes of the last few seconds"
	case r.Loss == LossSeconds:
		return "the writes of the last few seconds, and unsynced writes of " + unsynced
	case r.Loss == LossEverything:
		return "all its data"
	case r.LossSince == 0:
		return "any writes since a standby was last in step"
	}
	return "any writes since " + time.Unix(r.LossSince, 0).UTC().Format(time.RFC3339)
}

// CopiesOf describes the copies of one replica. now is in Unix seconds, and only fills InStepAt of the
// standbys that are in step. ok is false if the spec asks for no copies, and none are left.
func (w World) CopiesOf(s *appspec.Spec, slot int, now int64) (r ReplicaCopies, ok bool) {
	s = ActiveSpec(s)
	d := w.CopiedSlot(s, slot)
	r = ReplicaCopies{Slot: slot, Wanted: s.WantedCopies() - 1, Loss: LossEverything}
	if !d.Exists() {
		if h := w.SlotHolders(s, w.Claims[s.ID], slot); len(h) > 0 {
			r.Holder = h[0].Node
		}
		r.Text = "no copy yet"
		if len(w.lostCopies(s, slot)) > 0 {
			r.Text = "all copies were on nodes that were removed"
		}
		return r, s.HasCopies()
	}
	_, live := w.LiveHolder(d)
	r.Holder, r.HolderAbsent, r.Unsafe = d.Holder, !live, d.PartOf(d.Holder).Unsafe
	used := w.UsageByNode()
	turns, canRun := w.Successors(s, d, func(k stmt.Key) crdt.Resources { return used[k] })
	lacksPack := live && w.hasPackAlone(d.Holder, s.Pack)
	w.reportStandbys(&r, d, used, lacksPack, now)
	if len(r.Standbys) < min(r.Wanted, w.countHosts()-1) {
		allowed, counts := w.standbyQuota(s.Owner)[slotID{s.ID, slot}]
		r.OverQuota = counts && allowed <= len(r.Standbys)
	}
	w.reportWaiting(&r, s, d, turns)
	w.reportLoss(&r, s, d)
	if r.InStep > 0 && NeedsNoOrder(s, d) && (w.IsDead(d.Holder) || live && !w.IsUnwritable(d.Holder)) {
		r.Automatic = true
	}
	r.Automatic, r.LacksRoom = r.Automatic && canRun && !r.NeedsOwner && !lacksPack, len(turns) > 0 && !canRun
	r.Text = w.copiesText(r, s, d, turns)
	return r, true
}

// hasPackAlone reports whether a pack is known to be on one node, and on no other that answers.
func (w World) hasPackAlone(k stmt.Key, pack string) bool {
	own := w.NodeRecord(k)
	return own != nil && slices.Contains(own.Holds, pack) && !slices.ContainsFunc(w.Nodes, func(n crdt.Node) bool {
		return n.Key != k && (slices.Contains(n.Holds, pack) || len(n.Holds) == crdt.MaxHolds) && !w.IsDead(n.Key)
	})
}

// reportStandbys calls no copy in step with lacksPack, because its node could not start the replica.
func (w World) reportStandbys(r *ReplicaCopies, d CopiedSlot, used map[stmt.Key]crdt.Resources, lacksPack bool, now int64) {
	peers := slices.Clone(d.Peers())
	for _, c := range d.Parts { // the holder may be forgotten, or may not have named its peers yet
		if c.Copy.HasCopy && !slices.ContainsFunc(peers, func(p crdt.CopyPeer) bool { return p.Node == c.Node }) {
			peer := crdt.CopyPeer{Node: c.Node, State: crdt.CopyBehind}
			if c.Copy.Listed && c.Copy.Epoch == d.Epoch && len(d.Peers()) == 0 && !d.PartOf(d.Holder).Holds {
				peer.State = crdt.CopyInStep
			}
			peers = append(peers, peer)
		}
	}
	slices.SortFunc(peers, func(a, b crdt.CopyPeer) int { return a.Node.Compare(b.Node) })
	for _, p := range peers {
		if p.State == "" || p.Node == d.Holder {
			continue
		}
		c := StandbyCopy{Node: p.Node, State: p.State, BehindBytes: p.BehindBytes, InStepAt: p.InStepAt, Problem: p.Problem}
		switch {
		case w.IsOut(p.Node):
			c.State, c.Problem = crdt.CopyLost, "its node "+w.WhyOut(p.Node)
		case c.State == crdt.CopyBehind && used[p.Node].Disk > w.NodeRecord(p.Node).Total.Disk:
			c.Problem = "its node offers " + wording.FormatGiB(w.NodeRecord(p.Node).Total.Disk) + " of disk, and would need " + wording.FormatGiB(used[p.Node].Disk)
		case c.State != crdt.CopyInStep:
		case r.HolderAbsent:
			c.InStepAt = d.PartOf(p.Node).InStepAt
		case lacksPack:
			c.State, c.InStepAt, c.Problem = crdt.CopyCatchingUp, now, "its node has the data, but not yet the pack"
		default:
			c.InStepAt = now
		}
		if c.State == crdt.CopyInStep {
			r.InStep++
		}
		if n, h := w.NodeRecord(p.Node), w.NodeRecord(d.Holder); n != nil && h != nil {
			c.Far = n.Region != h.Region
		}
		r.Standbys = append(r.Standbys, c)
	}
}

func (w World) reportWaiting(r *ReplicaCopies, s *appspec.Spec, d CopiedSlot, turns []stmt.Key) {
	// A running holder needs the owner if most of its voters are gone. Its flushes then wait.
	holds := !r.HolderAbsent && d.PartOf(d.Holder).Holds && !d.PartOf(d.Holder).NeedsOwner
	for _, c := range d.Parts {
		if holds || c.Copy.Waits == "" || w.IsDead(c.Node) {
			continue
		}
		r.Waiting, r.NeedsOwner = true, r.NeedsOwner || c.Copy.NeedsOwner
		r.Missing = append(r.Missing, c.Copy.Missing...)
	}
	r.Missing = lists.Unique(r.Missing)
	r.Takeover = appspec.Takeover{Era: max(copyrules.Epoch(d.Epoch).Era(), s.Takeovers[d.Slot].Era) + 1, After: d.Epoch}
	if !r.HolderAbsent && !holds {
		r.Takeover.Node = d.Holder
	} else if len(turns) > 0 {
		r.Takeover.Node = turns[0]
	}
}

// reportLoss judges a takeover without the holder. It needs a majority of the voters, and every
// standby of the record.
func (w World) reportLoss(r *ReplicaCopies, s *appspec.Spec, d CopiedSlot) {
	r.Voters, r.UnsyncedSeconds = 1, int(d.PartOf(d.Holder).UnsyncedSeconds)
	votes, listed, complete := 0, 0, true
	for _, p := range d.Peers() {
		if p.Is(crdt.ListedVoter) && p.Node != d.Holder {
			r.Voters++
			if !w.IsOut(p.Node) {
				votes++
			}
		}
		if p.Is(crdt.ListedStandby) && p.Node != d.Holder {
			listed, complete = listed+1, complete && !w.IsOut(p.Node)
		}
	}
	r.Automatic = 2*votes > r.Voters && listed > 0 && complete
	// One standby confirms a write, so an absent one may be the only one that has it.
	r.NeedsAcceptLoss = r.HolderAbsent && (!complete || r.InStep == 0 || s.Replicate == appspec.ReplicateAsync)
	// A holder that is its only voter may have gone on alone behind a partition, unless it is strict.
	certain := !r.HolderAbsent || r.Automatic && !r.NeedsOwner || s.Replicate == appspec.ReplicateStrict && complete
	switch {
	case r.InStep > 0 && certain && s.Replicate == appspec.ReplicateAsync:
		r.Loss = LossSeconds
	case r.InStep > 0 && certain:
		r.Loss = LossNothing
	default:
		for _, c := range r.Standbys {
			if part := d.PartOf(c.Node); part.Whole && !w.IsOut(c.Node) {
				r.Loss, r.LossSince = LossSinceTime, max(r.LossSince, cmp.Or(c.InStepAt, part.InStepAt))
			}
		}
	}
}

// ReasonNoCopyLeft is the format of the text for a replica whose copies are all gone. It takes the instance's name.
const ReasonNoCopyLeft = "has no usable copy on any node; load a backup with form restore, or start it empty: form manage update %s --replicate off"

func (w World) copiesText(r ReplicaCopies, s *appspec.Spec, d CopiedSlot, turns []stmt.Key) string {
	holder, command := w.NodeName(r.Holder), "form takeover "+s.Name
	if s.Replicas > 1 {
		command += fmt.Sprintf("/%d", r.Slot)
	}
	if r.NeedsAcceptLoss {
		command += " --accept-loss"
	}
	trouble := ""
	if w.HasLostVouch(s, r.Holder) {
		trouble = "; " + holder + " " + reasonNoVouch
	} else if w.IsUnwritable(r.Holder) {
		trouble = "; " + holder + " " + w.WhyOut(r.Holder)
	}
	switch {
	case r.Waiting && !r.NeedsOwner && len(r.Missing) == 0 && w.isStoppingWithoutVouch(s, r.Slot, r.Holder):
		return fmt.Sprintf("waits for %s, which %s and is still stopping the replica", holder, reasonNoVouch)
	case r.Waiting:
		text := w.waitingText(r, d) + trouble
		switch {
		case !r.NeedsOwner || r.Takeover.Node.IsZero():
			return text
		case !r.HolderAbsent:
			return fmt.Sprintf("%s; %s can go on alone, and would lose any writes that another node has made meanwhile: %s", text, holder, command)
		}
		return fmt.Sprintf("%s; %s can take over, and would lose %s: %s", text, w.NodeName(r.Takeover.Node), r.DescribeLoss(), command)
	case w.IsAbandoned(d) && !s.HasCopies():
		return "starts empty, because no node has a usable copy"
	case w.IsAbandoned(d):
		return fmt.Sprintf(ReasonNoCopyLeft, s.Name)
	case r.HolderAbsent && slices.Contains(turns, r.Holder): // the record names it before its claim arrives
		return fmt.Sprintf("waits for %s to start it with its data", holder)
	case r.HolderAbsent && r.LacksRoom:
		return fmt.Sprintf("waits for %s to take its data over from %s%s; %s", w.NodeName(turns[0]), holder, trouble, w.WhyNoTakeover(s, d))
	case r.HolderAbsent && len(turns) > 0:
		return fmt.Sprintf("waits for %s to take over from %s with its data%s", w.NodeName(turns[0]), holder, trouble)
	case r.HolderAbsent:
		return fmt.Sprintf("waits for %s, which has its data%s; %s", holder, trouble, w.WhyNoTakeover(s, d))
	}
	text := fmt.Sprintf("%d of %d standbys in step", r.InStep, r.Wanted)
	if r.InStep < r.Wanted && r.InStep == w.countHosts()-1 {
		text += ", as the network has no other node"
		if r.InStep < len(w.Nodes)-1 {
			text += " that keeps copies"
		}
	} else if r.OverQuota {
		text += ", as its owner's quota of disk allows no more"
	}
	text += fmt.Sprintf("; the death of %s would lose %s", holder, r.DescribeLoss())
	switch {
	case r.Automatic || r.InStep == 0:
		return text
	case len(turns) == 0 || r.LacksRoom:
		return text + ", but " + w.WhyNoTakeover(s, d)
	}
	return text + ", and a takeover would need the owner: " + command
}

// maxWaitsText limits what a status quotes of a node's crdt.Copy.Waits.
const maxWaitsText = 200

// waitingText names the nodes that must answer. If all do, it quotes the node that waits.
func (w World) waitingText(r ReplicaCopies, d CopiedSlot) string {
	if len(r.Missing) > 0 {
		return "waits for " + lists.Join(r.Missing, " and ", w.NodeName)
	}
	var waiter crdt.Claim
	for _, c := range d.Parts {
		if c.Copy.Waits != "" && !w.IsDead(c.Node) && (waiter.Copy == nil || c.Copy.NeedsOwner && !waiter.Copy.NeedsOwner) {
			waiter = c
		}
	}
	return fmt.Sprintf("waits on %s, which reports: %s", w.NodeName(waiter.Node), nodelabel.ClipText(waiter.Copy.Waits, maxWaitsText))
}

// WhyNoTakeover explains why TakeoverTurns is empty.
func (w World) WhyNoTakeover(s *appspec.Spec, d CopiedSlot) string {
	var why []string
	used := w.UsageByNode()
	for _, c := range d.Parts {
		if c.Node != d.Holder && c.Copy.Whole {
			why = append(why, w.NodeName(c.Node)+" "+w.TakeoverRefusal(s, d, c.Node, used[c.Node]))
		}
	}
	if len(why) == 0 {
		return "no other node has a usable copy"
	}
	return "no standby can run it: " + strings.Join(why, "; ")
}
