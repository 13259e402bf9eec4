package reconcile

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
)

// Copier keeps copies of replicas' disks on other nodes. *copies.Service implements it.
type Copier interface {
	Set(wants []copies.Want)
	Statuses() map[string]copies.Status
	Changed() <-chan struct{}
}

// slotOfVM is the inverse of appspec.VMID.
func slotOfVM(id string) (slot plan.Slot, ok bool) {
	instance, number, _ := strings.Cut(id, "-")
	n, err := strconv.Atoi(number)
	return plan.Slot{Instance: instance, Slot: n}, err == nil && n >= 0 && n < appspec.MaxReplicas && appspec.VMID(instance, n) == id
}

// copyStatus returns this node's parts in the data of copied slots, for plan.
func (r *Reconciler) copyStatus() map[plan.Slot]plan.CopyStatus {
	if r.cfg.Copies == nil {
		return nil
	}
	out := map[plan.Slot]plan.CopyStatus{}
	for id, s := range r.cfg.Copies.Statuses() { // any order: entries are independent
		if slot, ok := slotOfVM(id); ok {
			out[slot] = planCopyStatusOf(s)
		}
	}
	return out
}

func planCopyStatusOf(s copies.Status) plan.CopyStatus {
	out := plan.CopyStatus{
		Origin: s.Record.Origin, Epoch: uint64(s.Record.Epoch), Holder: s.Record.Holder.Node,
		Standbys: nodesOfMembers(s.Record.Standbys), Voters: nodesOfMembers(s.Record.Voters),
		Holds: s.Holds, HasCopy: s.HasCopy, Whole: s.Whole, Listed: s.Listed, Safe: s.Safe, Released: s.Released, InStepAt: unixOf(s.InStepAt),
		Waits: s.Waits, Missing: s.Missing, NeedsOwner: s.NeedsOwner, MovesLive: s.MovesLive,
		Move: plan.LiveMove{HandedOver: s.Move.State == copies.MoveHandedOver, Impossible: s.Move.State == copies.MoveImpossible, Reason: s.Move.Reason},
	}
	if owner, err := stmt.ParseKey(s.Owner); err == nil { // otherwise no deletion ends the part
		out.Owner = owner
	}
	for _, p := range s.Peers {
		out.Peers = append(out.Peers, crdt.CopyPeer{
			Node: p.Node, State: crdt.CopyState(p.State), BehindBytes: p.BehindBytes, InStepAt: unixOf(p.InStepAt), Problem: p.Problem,
		})
		if p.LacksCheckpoints {
			out.LackCheckpoints = append(out.LackCheckpoints, p.Node)
		}
	}
	return out
}

func nodesOfMembers(members []copyrules.Member) []stmt.Key {
	return lists.Map(members, func(m copyrules.Member) stmt.Key { return m.Node })
}

// wantCopies replaces the wishes to the copying service.
func (r *Reconciler) wantCopies(wants []plan.CopyWant) {
	if r.cfg.Copies == nil {
		return
	}
	out := make([]copies.Want, len(wants))
	for i, w := range wants {
		out[i] = copies.Want{
			ID: appspec.VMID(w.Instance, w.Slot.Slot), Owner: w.Owner.String(), Mode: copyrules.Mode(w.Mode), Off: w.Off, Hold: w.Hold, Found: w.Found,
			Override: copyrules.Override{Era: w.Override.Era, After: copyrules.Epoch(w.Override.After), AcceptLoss: w.Override.AcceptLoss},
			Standbys: w.Standbys, Voters: w.Voters, Target: w.Target, HandTo: w.HandTo, Known: w.Known, Origin: w.Origin, Deleted: w.Deleted,
			MoveTo: w.MoveTo, MoveFrom: w.MoveFrom,
		}
	}
	r.cfg.Copies.Set(out)
}

// withoutFounding removes the wishes that would begin a slot's first record.
func withoutFounding(wants []plan.CopyWant) []plan.CopyWant {
	return slices.DeleteFunc(wants, func(w plan.CopyWant) bool { return w.Found })
}

// AdmitCopy is copies.Config.Admit: it returns the owner of the replica whose VM has this ID, or an error
// if the node from may not ask this node about its data. withCopy means that from asks for a new copy.
func (r *Reconciler) AdmitCopy(id string, from stmt.Key, withCopy bool) (owner string, err error) {
	slot, ok := slotOfVM(id)
	switch {
	case !ok:
		return "", fmt.Errorf("%.60q is not the ID of a replica", id)
	case !r.Deciding():
		return "", errors.New("its state is not synchronised yet")
	}
	in := plan.Input{Self: r.cfg.Self, World: r.World(), Accepts: r.cfg.Accepts, Refuses: r.cfg.Refuses}
	if withCopy {
		in.VMs, in.Copies = r.vmStatus(), r.copyStatus()
	}
	key, err := plan.AdmitCopy(in, slot, from, withCopy)
	if err != nil {
		return "", err
	}
	return key.String(), nil
}

// MostCopyBytes is copies.Config.MostBytes.
func (r *Reconciler) MostCopyBytes(id string) int64 {
	slot, _ := slotOfVM(id)
	in := plan.Input{Self: r.cfg.Self, World: r.WorldOf(r.cfg.View()), VMs: r.vmStatus(), Copies: r.copyStatus()}
	return int64(min(plan.MostCopyBytes(in, slot), math.MaxInt64))
}

// IsRestoreUnsafe reports whether the spec names a restore for a VM of this node, and a takeover might
// still find the data from before it.
func (r *Reconciler) IsRestoreUnsafe(id string) bool {
	slot, ok := slotOfVM(id)
	s, _ := r.cfg.View().Instance(slot.Instance)
	if _, restores := s.Restores[slot.Slot]; !ok || !restores {
		return false
	}
	status, isMember := r.copyStatus()[slot]
	return isMember && !status.Safe
}

// standbySlots returns the slots whose SSH host keys this node keeps for a takeover.
func standbySlots(w world.World, out plan.Output) (slots []plan.Slot) {
	for _, instance := range out.Standby {
		if len(w.Copies[instance]) == 0 {
			slots = append(slots, plan.Slot{Instance: instance})
		}
	}
	for _, part := range out.Parts {
		if part.Copy.HasCopy {
			slots = append(slots, plan.Slot{Instance: part.Instance, Slot: part.Slot})
		}
	}
	return slots
}

// addSyncPromises publishes what the guests report about writes that their programs do not sync. No rule uses that.
func (r *Reconciler) addSyncPromises(claims []crdt.Claim) {
	seconds := map[string]int{}
	for _, s := range r.cfg.VMs.List() {
		seconds[s.ID] = s.UnsyncedSeconds
	}
	for i, c := range claims {
		if s := seconds[appspec.VMID(c.Instance, c.Slot)]; c.Copy != nil && slices.Contains(guestwire.UnsyncedSteps, s) {
			claims[i].Copy = new(*c.Copy)
			claims[i].Copy.UnsyncedSeconds = uint8(s)
		}
	}
}
