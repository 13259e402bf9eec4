package plan

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// A slot is copied once a node publishes a part of its data. From then on the voters' record decides
// who runs it, and claims follow that record. The plan only tells the node's copying service what to
// try, and publishes what that service reports. No wish here can cause two writers or a lost write.

// CopyStatus is this node's part in the data of one slot, as its copying service reports it. Fields
// without a comment are as in crdt.Copy.
type CopyStatus struct {
	Owner         stmt.Key
	Origin, Epoch uint64
	Holder        stmt.Key
	// Standbys and Voters are those of the newest record.
	Standbys, Voters []stmt.Key

	Holds, HasCopy, Whole, Listed bool
	// Safe is true if any takeover would find what the holder's disks had at the VM's last start or stop.
	Safe bool
	// Released is true if the node of CopyWant.HandTo may take over now.
	Released bool
	InStepAt int64
	// MovesLive is true if the service can move a VM with its memory.
	MovesLive bool
	Move      LiveMove

	Waits      string
	Missing    []stmt.Key
	NeedsOwner bool
	Peers      []crdt.CopyPeer // without Roles
	// LackCheckpoints are the peers that have not got all of the holder's checkpoints.
	LackCheckpoints []stmt.Key
}

// CopyWant is what the copying service should do about one slot.
type CopyWant struct {
	Slot
	Owner stmt.Key
	Mode  string // appspec.Spec.Replicate; empty with Off
	Off   bool   // the holder should drop its standbys, and end the copying
	Hold  bool   // stay the holder, or try a takeover
	Found bool   // begin the first record, with the disks as they are
	// Override is the owner's order for this takeover, or zero.
	Override appspec.Takeover
	// Standbys and Voters are those that a holder wants. Voters include the holder.
	Standbys, Voters []stmt.Key
	HandTo           stmt.Key   // may take over once the VM has stopped
	MoveTo, MoveFrom stmt.Key   // the other end of a live move
	Known            []stmt.Key // other nodes that have a part
	Origin           uint64     // of the data that counts
	Deleted          bool       // the instance is deleted, so this node's part ends
	// Target is the node that a move waits for. CopyStatus.LackCheckpoints is exact for that node.
	Target stmt.Key
}

// CopyTimer names a time that a node remembers about a copied slot or a move.
type CopyTimer struct {
	Slot
	Kind string
	Node stmt.Key // the other node, if the kind has one
}

// The kinds of CopyTimer.
const (
	timerCandidate = "candidate" // since when this node tries a takeover
	timerReported  = "reported"  // when the holder last published how far its standbys are behind
	timerStalled   = "stalled"   // since when a standby receives nothing
	timerPreparing = "preparing" // since when the target of a move makes no progress
	timerReleased  = "released"  // since when the VM is stopped for that target
	timerUncopied  = "uncopied"  // since when checkpoints fail to reach that target
	timerGaveUp    = "gave-up"   // when a move to that node failed

	timerLackedData = "lacked-data-" // and an era; runs while the standby may believe that the replica has no data
	timerHasData    = "has-data"     // since when it has

	timerScaledAway = "scaled-away" // since when the spec lacks the slot

	timerSwitching  = "switching"   // since when the VM is paused for the target of a live move
	timerLiveFailed = "live-failed" // when the first live move failed
)

// copyTimer returns when a timer began, and keeps it running. It starts a timer that does not run.
func (p *planner) copyTimer(key CopyTimer) time.Duration {
	if p.out.Timers.Copies == nil {
		p.out.Timers.Copies = map[CopyTimer]time.Duration{}
	}
	return firstSeen(p.Timers.Copies, p.out.Timers.Copies, key, p.Now)
}

// hasLasted runs a timer, and reports whether it has run for d.
func (p *planner) hasLasted(key CopyTimer, d time.Duration) bool {
	return p.isDue(p.copyTimer(key) + d)
}

// copyPlanner plans the copies of one slot of which this node has a part or a claim. The planner makes one for each such
// slot, and calls it only from planCopiedSlots and finishCopies.
type copyPlanner struct {
	*planner
	Slot
	spec     *appspec.Spec
	claims   []crdt.Claim     // on the instance
	data     world.CopiedSlot // with this node's present part
	status   CopyStatus       // zero if the node is no member
	claim    crdt.Claim       // as published; see hasClaim
	hasClaim bool
	before   *crdt.Copy // as published; empty if there was none

	part *crdt.Copy // to publish; nil: none
	want CopyWant
}

func (p *copyPlanner) isMember() bool { return p.status.Origin != 0 }

// copyPlannerFor combines what this node has published about a slot with what its copying service reports.
func (p *planner) copyPlannerFor(s *appspec.Spec, slot int) *copyPlanner {
	cp := &copyPlanner{planner: p, Slot: Slot{s.ID, slot}, spec: s, claims: p.World.Claims[s.ID], before: &crdt.Copy{}}
	cp.status = p.Copies[cp.Slot]
	own := crdt.Claim{Node: p.Self, Instance: s.ID, Slot: slot, CopyOnly: true}
	var parts []crdt.Claim
	for _, c := range p.World.Copies[s.ID] {
		if c.Slot == slot && c.Node == p.Self {
			cp.before = c.Copy
		} else if c.Slot == slot {
			parts = append(parts, c)
		}
	}
	for _, c := range cp.claims {
		if c.Slot == slot && c.Node == p.Self {
			own, cp.claim, cp.hasClaim, cp.before = c, c, true, cmp.Or(c.Copy, cp.before)
		}
	}
	switch {
	case cp.isMember():
		cp.part = cp.reportedPart(parts)
	case cp.hasClaim && cp.claim.Copy != nil: // the claim still shows that there was data
		cp.part = &crdt.Copy{Origin: cp.before.Origin, Epoch: cp.before.Epoch, Holder: cp.before.Holder, Generation: cp.before.Generation}
	}
	cp.want = newCopyWant(s, slot)
	cp.want.Known = lists.Map(parts, func(c crdt.Claim) stmt.Key { return c.Node })
	slices.SortFunc(cp.want.Known, stmt.Key.Compare)
	own.Copy = cp.part
	if cp.part != nil {
		parts = append(parts, own)
	}
	cp.data = world.SummarizeParts(parts, cp.claims, slot)
	if cp.want.Origin = cp.data.Origin; !cp.isMember() && !cp.data.Exists() {
		cp.part = nil
	}
	return cp
}

func newCopyWant(s *appspec.Spec, slot int) CopyWant {
	if !s.HasCopies() {
		return CopyWant{Slot: Slot{s.ID, slot}, Owner: s.Owner, Off: true}
	}
	return CopyWant{Slot: Slot{s.ID, slot}, Owner: s.Owner, Mode: s.Replicate}
}

func partOfStatus(st CopyStatus) *crdt.Copy {
	return &crdt.Copy{
		Origin: st.Origin, Epoch: st.Epoch, Holder: st.Holder, Holds: st.Holds, HasCopy: st.HasCopy, Whole: st.Whole, Listed: st.Listed,
		Waits: st.Waits, Missing: st.Missing, NeedsOwner: st.NeedsOwner,
	}
}

// reportedPart returns the part that a member publishes in every role. others are the other nodes'.
func (p *copyPlanner) reportedPart(others []crdt.Claim) *crdt.Copy {
	part := partOfStatus(p.status)
	if p.before.Origin == part.Origin {
		part.Generation = p.before.Generation
	}
	if p.before.FailedAt >= p.spec.Generation {
		part.FailedAt = p.before.FailedAt
	}
	if p.hasClaim && p.claim.Phase != crdt.ClaimDraining {
		part.Generation = max(part.Generation, p.claim.Generation)
	}
	for _, c := range others {
		if c.Copy.Origin == part.Origin {
			part.Generation = max(part.Generation, c.Copy.Generation)
		}
	}
	return part
}

// copyPlannersFor returns the planners of this node's slots of s that have or need copies, by slot.
func (p *planner) copyPlannersFor(s *appspec.Spec, own []crdt.Claim) []*copyPlanner {
	if !s.HasCopies() && len(p.World.Copies[s.ID]) == 0 && len(p.Copies) == 0 && !slices.ContainsFunc(own, func(c crdt.Claim) bool { return c.Copy != nil }) {
		return nil
	}
	slots := slices.Clone(p.memberOf[s.ID])
	for _, c := range own {
		slots = append(slots, c.Slot)
	}
	slices.Sort(slots)
	return lists.Map(slices.Compact(slots), func(slot int) *copyPlanner { return p.copyPlannerFor(s, slot) })
}

// planCopiedSlots plans those of the slots that have copies. It returns the claims of own that are on other
// slots. kept is true if this node runs one of the copied slots, or tries to take one over.
func (p *planner) planCopiedSlots(copied []*copyPlanner, own []crdt.Claim) (others []crdt.Claim, kept bool) {
	for _, cp := range copied {
		if !cp.data.Exists() {
			continue
		} else if cp.Slot.Slot >= cp.spec.Replicas {
			cp.planScaledAway()
			continue
		}
		own = slices.DeleteFunc(own, func(c crdt.Claim) bool { return c.Slot == cp.Slot.Slot })
		switch isHolder := cp.data.Holder == p.Self && cp.part != nil && cp.part.Origin == cp.data.Origin; {
		case !cp.spec.HasCopies() && p.World.IsAbandoned(cp.data): // the owner lets the slot start anew
			cp.want.Deleted = true
		case !cp.status.Whole && p.World.IsGivenUp(cp.spec, cp.data): // a node without a usable copy may then claim the slot
			cp.want.Deleted = true
		case isHolder && cp.hasClaim && cp.endsCopying():
			cp.claim.Generation, cp.part = cp.nextGeneration(), nil
			own = append(own, cp.claim)
		case isHolder && !cp.status.Holds && !cp.status.Whole && cp.hasOtherCopy():
			cp.giveUpClaim(Decision{Reason: reasonLostCopy})
		case isHolder && !cp.isMember():
			cp.awaitRestore()
			kept = true
		case isHolder && (cp.hasClaim || cp.status.Holds):
			kept = cp.planHolder(kept) || kept
		default:
			cp.yieldClaim()
			kept = cp.planStandby(kept) || kept
		}
	}
	return own, kept
}

// scaledAwayRetention is how long a slot that is scaled away keeps its standbys.
const scaledAwayRetention = 7 * 24 * time.Hour

// planScaledAway lets a slot's holder end the copying in time, as if the owner had turned copies off. The holder keeps
// the data, and without a holder every copy stays. So the slot returns with its data.
func (p *copyPlanner) planScaledAway() {
	if p.isMember() && p.data.Holder == p.Self && p.status.Whole && p.hasLasted(CopyTimer{Slot: p.Slot, Kind: timerScaledAway}, scaledAwayRetention) {
		p.want.Off, p.want.Mode, p.want.Hold, p.want.Voters = true, "", true, []stmt.Key{p.Self}
	}
}

func (p *copyPlanner) hasOtherCopy() bool {
	return slices.ContainsFunc(p.data.Parts, func(c crdt.Claim) bool { return c.Node != p.Self && c.Copy.Whole })
}

// nextGeneration returns a generation above all claims and parts of the slot. It is odd, like that
// of every claim that has the data; see takeback.go.
func (p *copyPlanner) nextGeneration() uint64 {
	highest := p.data.Generation
	for _, c := range p.claims {
		if c.Slot == p.Slot.Slot {
			highest = max(highest, c.Generation)
		}
	}
	return min((highest+1)|1, crdt.MaxGeneration)
}

// endsCopying reports whether a holder that is no longer a member goes on with the disks that it has.
// Either the owner has turned copies off, or this node has lost its record and no other has the data.
func (p *copyPlanner) endsCopying() bool {
	_, hasVM := p.VMs[appspec.VMID(p.Instance, p.Slot.Slot)]
	_, restores := p.spec.Restores[p.Slot.Slot]
	switch {
	case p.isMember():
		return false
	case p.hasOtherCopy():
		return hasVM && !p.spec.HasCopies()
	}
	return hasVM || restores || !p.spec.HasCopies()
}

// awaitRestore keeps the claim of a holder that has lost the only copy, so that no node starts empty.
func (p *copyPlanner) awaitRestore() {
	c := p.claim
	c.Phase, c.SpecGeneration = crdt.ClaimUnhealthy, p.spec.Generation
	clearVMState(&c, VMStatus{})
	setReason(&c, codes.AwaitsData, reasonLostOnlyCopy)
	p.out.Claims = append(p.out.Claims, c)
	p.keep[p.spec.Pack] = true
}

// yieldClaim gives up any claim on a slot whose record names another node.
func (p *copyPlanner) yieldClaim() {
	d := Decision{Other: p.data.Holder, Reason: fmt.Sprintf(reasonTakenOver, p.World.NodeName(p.data.Holder))}
	if p.before.Handover != 0 {
		d.Change, d.Reason = HandedOver, ""
	}
	p.giveUpClaim(d)
}

func (p *copyPlanner) giveUpClaim(d Decision) {
	if !p.hasClaim {
		return
	}
	d.Slot = p.Slot
	p.recordReason(d)
	p.releaseClaim(p.claim, codes.Released, cmp.Or(d.Reason, fmt.Sprintf(reasonTakenOver, p.World.NodeName(p.data.Holder))))
}

// finishCopies completes the plan of an instance: it adds this node's parts to the claims from
// firstClaim on, publishes the other parts, and lists the wants.
func (p *planner) finishCopies(s *appspec.Spec, copied []*copyPlanner, firstClaim int) {
	claims := p.out.Claims[firstClaim:]
	for i := range claims {
		c := &claims[i]
		c.Copy = nil
		if !slices.ContainsFunc(copied, func(cp *copyPlanner) bool { return cp.Slot.Slot == c.Slot && cp.part != nil }) && p.mayFound(s, c) {
			want := newCopyWant(s, c.Slot)
			want.Hold, want.Found = true, true
			p.out.Copies = append(p.out.Copies, want)
		}
	}
	for _, cp := range copied {
		at := slices.IndexFunc(claims, func(c crdt.Claim) bool { return c.Slot == cp.Slot.Slot })
		if cp.isMember() && !cp.data.Exists() {
			cp.planOutdatedPart(claims, at)
		}
		switch {
		case at >= 0:
			claims[at].Copy = cp.part
		case cp.isMember():
			p.publishPart(cp.Slot, s.Owner, cp.part)
		}
		if cp.isMember() {
			p.out.Copies = append(p.out.Copies, cp.want)
		}
	}
}

func (p *planner) publishPart(slot Slot, owner stmt.Key, part *crdt.Copy) {
	p.out.Parts = append(p.out.Parts, crdt.Claim{Node: p.Self, Instance: slot.Instance, Owner: owner, Slot: slot.Slot, CopyOnly: true, Copy: part})
}

// mayFound reports whether the disks of a claim on a slot without copies may become the first copy
// now. No VM must write to them without a log.
func (p *planner) mayFound(s *appspec.Spec, c *crdt.Claim) bool {
	id := appspec.VMID(c.Instance, c.Slot)
	at := slices.IndexFunc(p.out.VMs, func(v VM) bool { return v.ID == id })
	if !s.HasCopies() || at < 0 {
		return false
	}
	want := p.out.VMs[at]
	vm, exists := p.VMs[id]
	if !want.Copied {
		return (s.Phase == appspec.PhaseStopped || world.IsRefused(*c)) && vm.Phase == VMStopped
	}
	return !exists || vm.Phase == VMStopped || vm.Why.Code == codes.AwaitsCopy || vm.Restart == want.Restart
}

// planOutdatedPart decides about this node's part in a slot that a later claim runs without copies.
// at is the position of this node's claim in claims, or negative.
func (p *copyPlanner) planOutdatedPart(claims []crdt.Claim, at int) {
	if at < 0 || claims[at].Phase == crdt.ClaimDraining {
		return // the former holder tells this node to drop its copy
	}
	p.want.Hold = p.status.Holder == p.Self
	if h := p.World.SlotHolders(p.spec, p.claims, p.Slot.Slot); len(h) > 0 && h[0].Node == p.Self { // the later claim's node is away
		claims[at].Generation = p.nextGeneration()
	}
	p.part.Generation = max(p.part.Generation, claims[at].Generation)
}

// planOrphanParts ends this node's parts in deleted instances. It keeps those in instances that are
// only unknown, because the state may be incomplete.
func (p *planner) planOrphanParts(live func(id string) bool) {
	for _, id := range sortedKeys(p.memberOf) {
		if live(id) {
			continue
		}
		for _, number := range p.memberOf[id] {
			slot := Slot{id, number}
			switch st := p.Copies[slot]; {
			case p.World.VMDeleted(appspec.VMID(id, number), st.Owner):
				p.out.Copies = append(p.out.Copies, CopyWant{Slot: slot, Owner: st.Owner, Deleted: true})
			case !slices.ContainsFunc(p.out.Claims, func(c crdt.Claim) bool { return c.Instance == id && c.Slot == number }):
				p.publishPart(slot, st.Owner, partOfStatus(st))
			}
		}
	}
}

// slotsByInstance returns the slots of the statuses that belong to a member, ascending.
func slotsByInstance(statuses map[Slot]CopyStatus) map[string][]int {
	if len(statuses) == 0 {
		return nil
	}
	out := map[string][]int{}
	for _, slot := range slices.SortedFunc(maps.Keys(statuses), Slot.Compare) {
		if statuses[slot].Origin != 0 {
			out[slot.Instance] = append(out[slot.Instance], slot.Slot)
		}
	}
	return out
}

// Compare orders slots by instance, then by number.
func (s Slot) Compare(o Slot) int {
	return cmp.Or(cmp.Compare(s.Instance, o.Instance), cmp.Compare(s.Slot, o.Slot))
}

// ownInstances yields the positions of the instances that this node must examine, ascending. The
// index does not know of parts that the node has yet to publish.
func (p *planner) ownInstances() func(func(int) bool) {
	return p.World.RelevantInstances(p.Self, sortedKeys(p.memberOf)...)
}

// IsCopied is World.IsCopied, and also counts a part that this node has yet to publish.
func (p *planner) IsCopied(s *appspec.Spec, slot int) bool {
	return p.World.IsCopied(s, slot) || p.Copies[Slot{s.ID, slot}].Origin != 0
}
