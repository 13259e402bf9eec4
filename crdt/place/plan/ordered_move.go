package plan

import (
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// This file carries out the owner's appspec.Move for a replica without copies: the target claims the slot,
// and the old replica serves until the new one is ready. For a copied replica, see copies_handover.go.
//
// A move happens once, because claims name the last move that has ended. Any new claim ends the move,
// since the replica has then left its node.

// claimLimit is how long a holder waits for the target's claim.
const claimLimit = time.Minute

// pendingMove returns the move that the replica of c has yet to make.
func pendingMove(s *appspec.Spec, c crdt.Claim) (appspec.Move, bool) {
	if move, ordered := s.Moves[c.Slot]; ordered && c.Move.ID != move.ID {
		return move, true
	}
	return appspec.Move{}, false
}

// moveOfNewClaim returns the Claim.Move of a new claim of this node.
func (p *planner) moveOfNewClaim(s *appspec.Spec, claims []crdt.Claim, slot int) crdt.MoveResult {
	move, ordered := s.Moves[slot]
	if !ordered {
		return crdt.MoveResult{}
	}
	var last crdt.Claim
	for _, c := range claims {
		if c.Slot == slot && c.Move.ID == move.ID && (c.Generation > last.Generation || c.Generation == last.Generation && c.Node.Compare(last.Node) > 0) {
			last = c
		}
	}
	switch {
	case move.To == p.Self || move.To.IsZero() && last.Move.ID == "":
		return crdt.MoveResult{ID: move.ID}
	case last.Move.ID != "":
		return last.Move
	}
	return crdt.MoveResult{ID: move.ID, Failed: fmt.Sprintf("the replica went to %s instead", p.World.NodeName(p.Self))}
}

// moveTarget returns the node that should claim a slot without copies for a move, or why there is none.
func (p *planner) moveTarget(s *appspec.Spec, slot int, move appspec.Move) (target stmt.Key, failure string) {
	d := world.CopiedSlot{Slot: slot}
	hasData := slices.ContainsFunc(p.World.SlotHolders(s, p.World.Claims[s.ID], slot), world.HasWrittenData)
	if why := world.MoveRefusal(s, hasData); why != "" {
		return target, why
	}
	if !move.To.IsZero() {
		if why := p.targetRefusal(s, d, move.To); why != "" {
			return target, p.World.NodeName(move.To) + " " + why
		}
		return move.To, ""
	}
	for i := range p.World.RankedNodes(s, func(n *crdt.Node) bool { return p.targetRefusal(s, d, n.Key) == "" }) {
		return p.World.Nodes[i].Key, ""
	}
	return target, "no other node can run it"
}

// noteOrderedMove records in this node's claim on a slot without copies that a move has ended.
func (p *planner) noteOrderedMove(s *appspec.Spec, claims []crdt.Claim, c *crdt.Claim) {
	move, ordered := pendingMove(s, *c)
	if !ordered || s.HasCopies() {
		return
	}
	at := slices.IndexFunc(claims, func(o crdt.Claim) bool { return o.Slot == c.Slot && o.Move.ID == move.ID })
	_, failure := p.moveTarget(s, c.Slot, move)
	switch {
	case move.To == p.Self:
		failure = ""
	case at >= 0: // this counts only if the slot returns to this claim
		failure = "it did not become ready on " + p.World.NodeName(claims[at].Node)
	case failure != "":
	case p.hasLasted(CopyTimer{Slot: Slot{s.ID, c.Slot}, Kind: timerPreparing}, claimLimit):
		failure = "no node has claimed it within " + FormatDuration(claimLimit)
	default:
		return
	}
	c.Move = crdt.MoveResult{ID: move.ID, Failed: failure}
}

// claimOrderedMove claims a slot without copies that the owner moves to this node, and reports whether
// it did. busy is true if this node already has a claim on the instance.
func (p *planner) claimOrderedMove(s *appspec.Spec, claims []crdt.Claim, busy bool) bool {
	if len(s.Moves) == 0 || busy || !p.acceptsOwner(s) {
		return false
	}
	for slot := range s.Replicas {
		move, from, ok := p.World.UnclaimedMove(s, claims, slot)
		if !ok || p.IsCopied(s, slot) {
			continue
		}
		if target, _ := p.moveTarget(s, slot, move); target != p.Self {
			continue
		}
		p.recordReason(Decision{Slot: Slot{s.ID, slot}, Change: Moved, Other: from.Node, Reason: "its owner has moved it"})
		c := p.newClaim(s, claims, slot)
		c.Generation = min(c.Generation|1, crdt.MaxGeneration) // the old node must not take it back
		p.startClaim(s, claims, c)
		return true
	}
	return false
}
