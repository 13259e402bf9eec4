package reconcile

import (
	"context"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
)

// expecter is a hypervisor that can prepare the start of VMs.
type expecter interface{ Expect(vms []fogvm.VM) }

// release names what a VM of an instance would be defined from.
type release struct {
	instance, pack string
	settings       uint64
}

// expect tells the hypervisor of the instances for which this node is next in line, as far
// as their packs are here. spare is sorted.
func (r *Reconciler) expect(ctx context.Context, w plan.World, spare []string) {
	hypervisor, ok := r.cfg.VMs.(expecter)
	if !ok {
		return
	}
	var vms []fogvm.VM
	expected := map[release]fogvm.VM{}
	for i := range w.Instances {
		s := &w.Instances[i]
		if _, next := slices.BinarySearch(spare, s.ID); !next || r.packs.status([]string{s.Pack})[s.Pack].State != plan.Complete {
			continue
		}
		key := release{s.ID, s.Pack, plan.SettingsToken(s)}
		vm, known := r.expected[key]
		if !known {
			var err error
			if vm, err = define(ctx, r.cfg.Content, s, plan.VM{ID: plan.VMID(s.ID, 0), Incarnation: "expected", Pack: s.Pack, Run: true}); err != nil {
				r.log.Debug("cannot prepare for a takeover", "instance", s.ID, "err", err) // the nodes that run it say so too
				continue
			}
			vm.OwnerKey, vm.Guest.Mesh = s.Owner.String(), r.cfg.GuestMesh.guest(s, r.cfg.Self)
		}
		// A replica with volumes waits for its node, and nobody takes it over.
		if expected[key] = vm; vm.VolumeBytes == 0 && s.Phase != crdt.PhaseStopped {
			vms = append(vms, vm)
		}
	}
	r.expected = expected
	hypervisor.Expect(vms)
}
