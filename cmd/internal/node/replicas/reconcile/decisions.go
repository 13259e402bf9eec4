package reconcile

import (
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// Replica identifies the replica that an event is about.
type Replica struct {
	Instance string // its ID
	Slot     int
	Name     string   // of the instance; empty if unknown
	Owner    stmt.Key // zero if unknown
}

// ReplicaOf identifies the replica of a VM by the VM's ID. It uses the VM's last definition, so it
// also works for deleted instances.
func (r *Reconciler) ReplicaOf(vm string) Replica {
	r.mu.Lock()
	defer r.mu.Unlock()
	instance, slot, _ := strings.Cut(vm, "-")
	d := r.applied[vm]
	out := Replica{Instance: instance, Name: d.Guest.Hostname, Owner: d.Owner}
	out.Slot, _ = strconv.Atoi(slot) // zero if the ID is not from package plan
	if s := findSpec(r.world, instance); s != nil {
		out.Name, out.Owner = s.Name, s.Owner
	}
	return out
}

// reportDecisions passes new decisions to Config.Decided. Plan repeats a decision until the next
// view arrives.
func (r *Reconciler) reportDecisions(decisions []plan.Decision) {
	before := r.decided
	r.decided = decisions
	if r.cfg.Decided == nil {
		return
	}
	for _, d := range decisions {
		if !slices.ContainsFunc(before, func(o plan.Decision) bool { return o.Slot == d.Slot && o.Change == d.Change && o.Other == d.Other }) {
			r.cfg.Decided(d, r.ReplicaOf(appspec.VMID(d.Instance, d.Slot.Slot)))
		}
	}
}
