package api

import (
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Copy is a standby's copy of a replica's data.
type Copy struct {
	Node        stmt.Key       `json:"node"`
	State       crdt.CopyState `json:"state"`
	BehindBytes uint64         `json:"behind_bytes"`
	InStepAt    *time.Time     `json:"in_step_at"` // null: never, or unknown
	Problem     string         `json:"problem,omitempty"`
}

// Protection tells how well copies protect the data of one slot. It exists also while no node runs
// the replica.
type Protection struct {
	Slot   int      `json:"slot"`
	Holder stmt.Key `json:"holder,omitzero"`
	// HolderAbsent is true if the holder does not answer, has given the replica up, or is left because of its disk.
	HolderAbsent bool   `json:"holder_absent"`
	Copies       []Copy `json:"copies"` // without the holder's own; never null
	InStep       int    `json:"standbys_in_step"`
	Wanted       int    `json:"standbys_wanted"`
	// OverQuota is true if the owner's quota has no room for a wanted standby.
	OverQuota bool `json:"over_quota,omitempty"`
	// Automatic is true if a standby would take over without the owner.
	Automatic bool `json:"automatic_takeover"`
	// LacksRoom is true if standbys have usable copies, and none of them could run the replica.
	LacksRoom bool `json:"lacks_room,omitempty"`
	// Loss is what the replica would lose if the holder never returned.
	Loss      world.Loss `json:"loss"`
	LossSince *time.Time `json:"loss_since"` // with world.LossSinceTime, if known
	// Waiting is true while a takeover or the holder's own start waits for other nodes. NeedsOwner
	// means that only the owner's order helps if they never answer.
	Waiting    bool `json:"waiting"`
	NeedsOwner bool `json:"needs_owner"`
	// NeedsAcceptLoss is true if that order must allow the loss of confirmed writes.
	NeedsAcceptLoss bool   `json:"needs_accept_loss"`
	Text            string `json:"text"`
	// Successor is the node that the owner's order of a takeover would name. Era and Epoch are that
	// order's appspec.Takeover.Era and After. Epoch is a string because it exceeds the numbers of JSON.
	Successor stmt.Key `json:"successor,omitzero"`
	Era       uint16   `json:"era"`
	Epoch     uint64   `json:"epoch,string"`
}

// Move is the owner's last order to move a replica.
type Move struct {
	Slot    int               `json:"slot"`
	ID      string            `json:"id"`
	To      stmt.Key          `json:"to,omitzero"`
	State   explain.MoveState `json:"state"`
	Failure string            `json:"failure,omitempty"`
	// Restarted tells why a VM that ran has moved without its memory.
	Restarted string `json:"restarted,omitempty"`
}

// HasCopies reports whether the owner has asked for copies.
func (i Instance) HasCopies() bool { return i.Spec.Labels[nodelabel.Copies] == nodelabel.CopiesKept }

// ProtectionOf returns the Protection of a slot, if it has one.
func (i Instance) ProtectionOf(slot int) (Protection, bool) {
	return lists.Find(i.Protection, func(p Protection) bool { return p.Slot == slot })
}

// ProtectionsOf describes the copies of an instance, by slot. now becomes the InStepAt of the copies
// that are in step.
func ProtectionsOf(w world.World, spec appspec.Spec, now time.Time) (out []Protection) {
	if !spec.HasCopies() && len(w.Copies[spec.ID]) == 0 {
		return nil
	}
	slots := spec.Replicas
	if spec.Partition == appspec.PartitionFence { // only one replica runs
		slots = min(slots, 1)
	}
	for slot := range slots {
		r, ok := w.CopiesOf(&spec, slot, now.Unix())
		if !ok {
			continue
		}
		p := Protection{
			Slot: slot, Holder: r.Holder, HolderAbsent: r.HolderAbsent, Copies: []Copy{}, InStep: r.InStep, Wanted: r.Wanted, OverQuota: r.OverQuota,
			Automatic: r.Automatic, LacksRoom: r.LacksRoom, Loss: r.Loss, LossSince: unixTimeOrNil(r.LossSince), Waiting: r.Waiting, NeedsOwner: r.NeedsOwner,
			NeedsAcceptLoss: r.NeedsAcceptLoss, Text: r.Text, Successor: r.Takeover.Node, Era: r.Takeover.Era, Epoch: r.Takeover.After,
		}
		for _, c := range r.Standbys {
			p.Copies = append(p.Copies, Copy{Node: c.Node, State: c.State, BehindBytes: c.BehindBytes, InStepAt: unixTimeOrNil(c.InStepAt), Problem: c.Problem})
		}
		out = append(out, p)
	}
	return out
}

// addCopies completes an instance with its copies and moves.
func (s *server) addCopies(i *Instance, v *crdt.View, spec appspec.Spec, now time.Time) {
	if s.World == nil {
		return
	}
	w := s.World(v)
	i.Protection = ProtectionsOf(w, spec, now)
	i.StrandedOn = w.StrandedOn(&spec)
	i.HandedOver = len(spec.Leaving) > 0 && len(w.StillLeaving(&spec)) == 0
	for n, r := range i.Replicas {
		if p, ok := i.ProtectionOf(r.Slot); ok && p.Holder == r.Node {
			i.Replicas[n].Copies, i.Replicas[n].Loss = p.Copies, p.Loss
		}
	}
	for _, slot := range slices.Sorted(maps.Keys(spec.Moves)) {
		m := Move{Slot: slot, ID: spec.Moves[slot].ID, To: spec.Moves[slot].To}
		m.State, m.Failure = explain.MoveOf(w, &spec, slot)
		m.Restarted = explain.WhyMoveRestarted(w, &spec, slot)
		i.Moves = append(i.Moves, m)
	}
}

// isStandbyCopy reports whether a part of crdt.View.Copies is a copy of another node's replica.
func isStandbyCopy(c crdt.Claim) bool { return c.Copy.HasCopy && c.Copy.Holder != c.Node }

// countStandbyCopies returns, by node, the copies that it keeps for other nodes' replicas.
func countStandbyCopies(v *crdt.View) map[stmt.Key]int {
	counts := map[stmt.Key]int{}
	for _, spec := range v.Instances() {
		for _, c := range v.Copies(spec.ID) {
			if isStandbyCopy(c) {
				counts[c.Node]++
			}
		}
	}
	return counts
}
