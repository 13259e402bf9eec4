package plan

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// A node may lose the right to run a replica in three ways. None of them lets the replica start empty
// elsewhere while its volumes are on that node.
//
//   - The owner names other hosts, and lists the node as leaving. It hands over as in a drain.
//   - A key withdraws its vouch. The node's claim ends at once for all others, and is then stranded.
//   - The node's operator refuses the instance; see terms.go. The node stops the VM at once.

const (
	reasonNotNamed = "is not one of the instance's hosts"
	reasonLeaves   = "is no longer one of the instance's hosts"
	reasonNoVouch  = "has lost its vouch"
)

// HasLostVouch reports whether a node may not run s, and a key that s names has withdrawn its vouch for it.
func (w World) HasLostVouch(s *appspec.Spec, node stmt.Key) bool {
	return len(s.Operators) > 0 && slices.ContainsFunc(s.Vouches, func(list appspec.Vouches) bool {
		vouch, _ := list.For(node)
		return vouch.Withdrawn
	}) && !w.MayRun(s, node)
}

// isStoppingWithoutVouch reports whether a node that has lost its vouch still has a running VM in a slot.
func (w World) isStoppingWithoutVouch(s *appspec.Spec, slot int, node stmt.Key) bool {
	return w.Stranded != nil && !w.isDead(node) && slices.ContainsFunc(w.Stranded(s.ID), func(c crdt.Claim) bool {
		return c.Node == node && c.Slot == slot && hasStarted(c) && c.Phase != crdt.ClaimStopped
	})
}

// isNamed reports whether a node may be given a new part in s: it may run s, and is not leaving.
func (w World) isNamed(s *appspec.Spec, n *crdt.Node) bool {
	return w.MayRun(s, n.Key) && (len(s.Leaving) == 0 || len(s.Operators) == 0 || s.Names(n.Key, n.Operator))
}

func believedCandidate(s *appspec.Spec, n *crdt.Node) place.Candidate {
	return place.Believed(s, toCandidate(n))
}

// mayAttract reports whether a running replica may move from one node to another because of the ranking.
// Without a vouch, that needs a private network, whose tickets go to known people, and nodes that claim
// about the same size.
func (w World) mayAttract(s *appspec.Spec, to, from *crdt.Node) bool {
	if !believedCandidate(s, to).Unvouched {
		return true
	}
	a, b := place.Weight(to.Total), place.Weight(from.Total)
	return !w.AmongStrangers && a <= 2*b && b <= 2*a
}

// strandedClaim returns the claim of a node that has the volumes of a slot and has lost its vouch.
func (w World) strandedClaim(s *appspec.Spec, claims []crdt.Claim, slot int) (crdt.Claim, bool) {
	if _, restores := s.Restores[slot]; w.Stranded == nil || restores || len(s.Vouches) == 0 {
		return crdt.Claim{}, false
	}
	for _, c := range w.Stranded(s.ID) {
		isLater := func(o crdt.Claim) bool { return o.Slot == slot && o.Node != c.Node && hasStarted(o) }
		if c.Slot == slot && hasStarted(c) && !slices.ContainsFunc(claims, isLater) {
			return c, true
		}
	}
	return crdt.Claim{}, false
}

// awaitedVolumesText explains why a slot waits for the node that deadVolumeHolder has returned.
func (w World) awaitedVolumesText(s *appspec.Spec, node stmt.Key) cause {
	switch name := w.nodeName(node); {
	case s.HasCopies() && w.nodeRecord(node) == nil:
		return cause{codes.NodeSilent, fmt.Sprintf(reasonNoCopyLeft, s.Name)}
	case !w.MayRun(s, node):
		return cause{codes.NoNode, fmt.Sprintf("waits for %s, which has its data and has lost its vouch; name that node with --on, or restore a backup", name)}
	case !hasVolumes(s):
		return cause{codes.NodeSilent, fmt.Sprintf("waits for %s, which has its disk and does not answer", name)}
	default:
		return cause{codes.NodeSilent, fmt.Sprintf("waits for %s, which has its volumes and does not answer", name)}
	}
}

// prohibition returns why this node must not run the replica of c, or the zero value. A replica whose
// refusal was undone waits for room, because the node has given its memory to others.
func (p *planner) prohibition(s *appspec.Spec, c crdt.Claim) cause {
	if why, refused := p.refusalOf(s); refused {
		return cause{codes.Refused, "the node's operator refuses it" + withSeparator(": ", why)}
	}
	switch {
	case p.World.HasLostVouch(s, p.Self):
		return cause{codes.Released, reasonVouchWithdrawn}
	case !p.World.MayRun(s, p.Self):
		return cause{codes.Released, reasonForbidden}
	case !p.acceptsOwner(s):
		return cause{codes.Refused, "the node's operator does not accept its owner"}
	case isRefused(c) && s.Phase != appspec.PhaseStopped:
		if why := p.tryReserve(s, c); why != "" {
			return cause{codes.Refused, "the node's operator accepts it again, but " + why}
		}
	}
	return cause{}
}

// isRefused reports whether the VM of a claim is stopped by the will of its node's operator. It then
// needs only its disks.
func isRefused(c crdt.Claim) bool {
	return c.Phase == crdt.ClaimStopped && c.Why().Code == codes.Refused
}

// planProhibited stops a replica without copies that this node must not run. The node keeps the claim
// while it has data and no other node has the slot, so that the owner can still back the data up.
func (p *planner) planProhibited(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim, why cause) bool {
	vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	holders := p.World.slotHolders(s, claims, c.Slot)
	if !exists || !vm.hasLocalData() || c.Slot >= s.Replicas || c.Phase == crdt.ClaimDraining || len(holders) > 0 && holders[0].Node != p.Self {
		p.releaseClaim(c, why.code, why.text)
		return false
	}
	p.keep[c.Pack] = true
	p.stopVM(s, c, vm, exists)
	noteProhibition(&p.out.Claims[len(p.out.Claims)-1], why)
	return true
}

// noteProhibition gives a reason to a claim that stopVM has planned.
func noteProhibition(c *crdt.Claim, why cause) {
	if c.Phase == crdt.ClaimStopped {
		setReason(c, why.code, why.text)
	} else {
		setReason(c, codes.Stopping, reasonStopping+": "+why.text)
	}
}

// StillLeaving returns the nodes of s.Leaving that the instance cannot do without yet: they have data
// that has not moved, or serve a replica whose successor is on its way.
func (w World) StillLeaving(s *appspec.Spec) (out []stmt.Key) {
	if len(s.Leaving) == 0 {
		return nil
	}
	s = activeSpec(s)
	survey, claims := Survey{World: w, Usage: w.usageByNode()}, w.Claims[s.ID]
	hasSuccessor := map[int]bool{}
	for _, v := range survey.findVacancies(s, claims) {
		hasSuccessor[v.slot] = len(v.turns) > 0 && isRunnable(s)
	}
	for _, k := range s.Leaving {
		for slot := range s.Replicas {
			holders := w.slotHolders(s, claims, slot)
			d := w.copiedSlot(s, slot)
			needed := d.holder == k || indexOfPeer(d.peers(), k) >= 0 || !w.isDead(k) && d.partOf(k).HasCopy || slices.ContainsFunc(claims, func(c crdt.Claim) bool {
				return c.Node == k && c.Slot == slot && !d.exists() && (w.isPinnedByVolumes(s, c) || c.Ready && !w.isDead(k) && (hasSuccessor[slot] || len(holders) > 0))
			})
			needed = needed || slices.Contains(w.lostCopies(s, slot), k)
			if needed && !slices.Contains(out, k) && !s.Names(k, cmp.Or(w.nodeRecord(k), &crdt.Node{}).Operator) {
				out = append(out, k)
			}
		}
	}
	return out
}

// reportHandedOver notes in the claims of a named host that no leaving node is needed. That ends the rights of those
// nodes while the owner is away.
func (p *planner) reportHandedOver(s *appspec.Spec, own []crdt.Claim) {
	for i := range own {
		c := &own[i]
		c.Release.Left = 0
		if len(s.Leaving) > 0 && hasStarted(*c) && p.self != nil && p.World.isNamed(s, p.self) && len(p.World.StillLeaving(s)) == 0 {
			c.Release.Left = s.LeavingTag()
		}
	}
}
