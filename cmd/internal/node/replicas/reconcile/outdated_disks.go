package reconcile

import (
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// A node gives a set-aside disk back to the VM that asks for its name. That is right for a rollback,
// and for a replica that only paused. But if another node has run the replica meanwhile, the app
// would go back in time. So the node renames the disk as soon as it learns of that. The replica then
// starts with an empty disk, as on any other node, and the owner can restore the new name.
// A node cannot notice a run that began and left no claim while that node was off.

// renameOutdatedDisks must run before the VMs of a plan are synced.
func (r *Reconciler) renameOutdatedDisks(w world.World) {
	if r.cfg.RenameOutdatedDisks == nil {
		return
	}
	vms, view := r.cfg.VMs.List(), r.cfg.View()
	err := r.cfg.RenameOutdatedDisks(func(d vmhost.AsideDisk) bool {
		cut := max(strings.LastIndexByte(d.VM, '-'), 0)
		s, found := view.Instance(d.VM[:cut])
		slot, err := strconv.Atoi(d.VM[min(cut+1, len(d.VM)):])
		// A VM that is here gets another disk only because its owner has asked for that one.
		if !found || err != nil || slices.ContainsFunc(vms, func(vm vmspec.Status) bool { return vm.ID == d.VM }) {
			return false
		}
		return slices.ContainsFunc(view.Claims(s.ID), func(c crdt.Claim) bool {
			_, dead := w.Dead[c.Node]
			return c.Slot == slot && outdatesDisk(c, !dead && (w.Stale == nil || w.Stale(c) == ""), r.cfg.Self, &s, d)
		})
	})
	if err != nil {
		r.log.Warn("cannot rename outdated disks", "err", err)
	}
}

// outdatesDisk reports whether c shows that another node has run the replica with a disk that stands
// in for d. current is true if c tells what its node does now.
func outdatesDisk(c crdt.Claim, current bool, self stmt.Key, s *appspec.Spec, d vmhost.AsideDisk) bool {
	if c.Node == self || c.Pack != s.Pack || d.Incarnation != appspec.Incarnation(s, s.Pack) {
		return false
	}
	hasRun := c.Ready || c.ReadyAt != 0 || c.Phase == crdt.ClaimStopped && c.StartedAt != 0
	holds := current && c.Slot < s.Replicas && c.Phase != crdt.ClaimDraining && c.Phase != crdt.ClaimFailed
	return hasRun && (holds || max(c.StartedAt, c.ReadyAt) > max(d.Since.Unix(), d.Outdated.Unix()))
}
