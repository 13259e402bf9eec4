package plan

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// planHolder plans a copied slot whose newest record names this node. It claims the slot if the node
// has just won it. kept is true if the node already keeps another slot of the instance, and the result
// tells whether it keeps this one.
func (p *copyPlanner) planHolder(kept bool) bool {
	s, c := p.spec, p.claim
	over := p.survey.ExcessOf(s, p.Slot.Slot)
	switch {
	case world.UnsupportedReason(s) != "" && p.hasClaim:
		p.releaseClaim(c, codes.Unsupported, world.UnsupportedReason(s))
		return false
	case over.Stops() && p.hasClaim:
		p.releaseClaim(c, codes.OverQuota, over.Why)
		return false
	case world.UnsupportedReason(s) != "", over.Stops():
		return false
	case !p.hasClaim:
		c = p.claimTakenOver()
	case c.Phase == crdt.ClaimDraining: // it was released on an earlier view
		c.Phase = crdt.ClaimLaunching
	}
	p.want.Hold, p.want.Override = true, p.orderOfHolder(c)
	_, hasVM := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	p.part.Parked = (!hasVM || p.before.Parked) && !kept && !p.runsOtherSlot() && place.OutOfBounds(*s) == "" && !over.Change && p.tryReserve(s, c) != ""
	h := p.planHandover(&c)
	p.chooseMembers(h.target)
	kept = p.planHolderVM(c, h, kept)
	_, restores := s.Restores[c.Slot]
	p.part.Unsafe = restores && !p.status.Safe
	p.part.Generation, p.part.Handover, p.part.Peers = max(p.part.Generation, c.Generation), h.step, p.reportPeers(h.target)
	return kept
}

// claimTakenOver returns the first claim of a node that has won a takeover.
func (p *copyPlanner) claimTakenOver() crdt.Claim {
	d := p.vacancyDecision(p.spec, p.claims, p.Slot.Slot)
	d.Change = TookOver
	c := p.newClaim(p.spec, p.claims, p.Slot.Slot)
	p.describeHandover(&d, &c)
	p.recordReason(d)
	c.Generation, c.Release = p.nextGeneration(), p.inheritRelease(c, d.Other)
	p.reserveRoom()
	return c
}

// reserveRoom counts the replica of a copied slot in this node's usage. Its disk counts already.
func (p *copyPlanner) reserveRoom() {
	need := world.KeptRoom(p.spec)
	if p.status.HasCopy {
		need.Disk = 0
	}
	p.ownUsage = p.ownUsage.Plus(need)
}

// planHolderVM plans the holder's VM, and adds its claim. The holder never drops its claim for lack of
// room, because no other node may take over until it hands the slot on.
func (p *copyPlanner) planHolderVM(c crdt.Claim, h handover, kept bool) bool {
	s, id := p.spec, appspec.VMID(c.Instance, c.Slot)
	vm, exists := p.VMs[id]
	first, firstVM, refusal := len(p.out.Claims), len(p.out.VMs), place.OutOfBounds(*s)
	if over := p.survey.ExcessOf(s, c.Slot); over.Change {
		refusal = over.Why
		if world.SmallerFallback(s) != nil {
			p.markUndone(s, &c, refusal)
		}
	}
	switch {
	case exists && p.isSwitching(h):
		p.keep[c.Pack] = true
		p.out.Claims, p.out.VMs = append(p.out.Claims, c), append(p.out.VMs, unchangedVM(c, vm, true))
	case p.part.Parked && !exists && !h.isForbidden():
		p.planStoppedVM(s, c)
	case h.step != 0 && h.step != crdt.HandoverLive || h.isForbidden() || p.part.Parked:
		p.keep[c.Pack], p.keep[s.Pack] = true, true
		p.stopVM(s, c, vm, exists)
		if exists && vm.Why.Code == codes.SwitchedOff && s.Phase != appspec.PhaseStopped && !h.isForbidden() && !p.part.Parked {
			p.out.VMs[firstVM].Run = true // it stays off, and a stop would make its next node start it
		}
	case !exists && (kept || p.runsOtherSlot()):
		p.failClaim(s, c, reasonSecondSlot)
		return false
	case refusal != "" && s.Phase != appspec.PhaseStopped:
		p.refuseChange(s, c, refusal)
	case p.mustHaltReason(s, c) != "":
		p.haltForMinority(s, c, p.mustHaltReason(s, c))
	case s.Phase == appspec.PhaseStopped && !exists:
		p.planStoppedVM(s, c)
	default:
		p.planVM(s, p.claims, c)
	}
	if len(p.out.Claims) == first {
		p.failClaim(s, c, cmp.Or(refusal, reasonNoRoom))
	}
	p.noteDiskInUse(s, &p.out.Claims[first], p.out.VMs[firstVM:])
	switch o := &p.out.Claims[first]; {
	case h.prohibition.code == codes.Refused, p.World.HasLostVouch(s, p.Self):
		noteProhibition(o, h.prohibition)
	case h.isForbidden() && h.target.IsZero():
		setReason(o, codes.NoNode, reasonForbidden+reasonNoSuccessor)
	case h.step != 0:
		setReason(o, codes.Moving, fmt.Sprintf(reasonMoves, p.World.NodeName(h.target)))
	case p.part.Parked && h.target.IsZero():
		setReason(o, codes.NoNode, reasonParked)
	case !p.part.Parked && (o.Reason != "" || !o.Ready):
	case !h.target.IsZero():
		setReason(o, codes.Moving, fmt.Sprintf(reasonMovesLater, p.World.NodeName(h.target)))
	case p.self != nil && p.self.Draining:
		setReason(o, codes.NodeDraining, reasonDraining)
	}
	return true
}

// planStoppedVM defines the VM of a stopped replica that this node has taken over, so that the owner
// can back its disks up and restore them.
func (p *planner) planStoppedVM(s *appspec.Spec, c crdt.Claim) {
	p.fetchPack(s.Pack, true)
	c.Pack, c.SpecGeneration = s.Pack, s.Generation
	p.stopVM(s, c, VMStatus{}, false)
	if p.Packs[s.Pack].State == Complete {
		vm := wantedVM(s, c)
		vm.Run = false
		p.out.VMs = append(p.out.VMs, vm)
	}
}

func (p *copyPlanner) runsOtherSlot() bool {
	return slices.ContainsFunc(p.claims, func(c crdt.Claim) bool {
		return c.Node == p.Self && c.Slot != p.Slot.Slot && c.Slot < p.spec.Replicas && c.Phase != crdt.ClaimFailed && c.Phase != crdt.ClaimDraining
	})
}

func (p *copyPlanner) failClaim(s *appspec.Spec, c crdt.Claim, why string) {
	c.Phase, c.SpecGeneration = crdt.ClaimFailed, s.Generation
	setReason(&c, codes.NoNode, why)
	p.keepFailedClaim(c)
}

// reportEvery is the least time between two claims that differ only in how far a standby is behind.
const reportEvery = 10 * time.Second

// reportPeers returns the holder's standbys and voters for its claim. Those that it wants come first,
// in the order of its choice.
func (p *copyPlanner) reportPeers(target stmt.Key) []crdt.CopyPeer {
	var peers []crdt.CopyPeer
	add := func(role crdt.CopyRoles, nodes ...stmt.Key) {
		for _, k := range nodes {
			if at := world.IndexOfPeer(peers, k); at >= 0 {
				peers[at].Roles |= role
			} else if k != p.Self && !k.IsZero() {
				peers = append(peers, crdt.CopyPeer{Node: k, Roles: role})
			}
		}
	}
	add(crdt.WantedStandby, p.want.Standbys...)
	add(crdt.Target, target)
	add(crdt.ListedStandby, p.status.Standbys...)
	add(crdt.ListedVoter, p.status.Voters...)
	add(crdt.WantedVoter, p.want.Voters...)
	isFresh := true
	key := (CopyTimer{Slot: p.Slot, Kind: timerReported})
	if slices.ContainsFunc(p.status.Peers, func(o crdt.CopyPeer) bool { return o.State != crdt.CopyInStep }) {
		if isFresh = p.hasLasted(key, reportEvery); isFresh {
			p.out.Timers.Copies[key] = p.Now
			p.wakeAt(p.Now + reportEvery)
		}
	}
	for i := range peers {
		if peer := &peers[i]; peer.Is(crdt.WantedStandby | crdt.ListedStandby) {
			describeStandby(peer, world.PeerIn(p.status.Peers, peer.Node), world.PeerIn(p.before.Peers, peer.Node), isFresh)
		}
	}
	return peers
}

// describeStandby fills in a standby's state. Its figures stay as they were unless isFresh, or the
// state has changed.
func describeStandby(peer *crdt.CopyPeer, now, before crdt.CopyPeer, isFresh bool) {
	peer.State, peer.Problem = cmp.Or(now.State, crdt.CopyBehind), now.Problem
	switch {
	case peer.State == crdt.CopyInStep:
	case peer.State == before.State && !isFresh:
		peer.BehindBytes, peer.InStepAt, peer.Problem = before.BehindBytes, before.InStepAt, cmp.Or(before.Problem, now.Problem)
	default:
		peer.BehindBytes, peer.InStepAt = roundUp(now.BehindBytes), cmp.Or(now.InStepAt, before.InStepAt)
	}
}

// roundUp keeps the four highest bits of n.
func roundUp(n uint64) uint64 {
	shift := max(bits.Len64(n)-4, 0)
	return (n + 1<<shift - 1) >> shift << shift
}
