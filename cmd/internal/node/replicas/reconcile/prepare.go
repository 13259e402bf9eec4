package reconcile

import (
	"context"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// releaseKey identifies the inputs of a VM's definition.
type releaseKey struct {
	instance, pack string
	settings       uint64
}

// prepareSpares tells the VM manager which VMs this node may have to start: those of the instances
// in spare whose packs are complete. spare is sorted.
func (r *Reconciler) prepareSpares(ctx context.Context, w world.World, spare []string) {
	if r.cfg.SetStandbyVMs == nil {
		return
	}
	var vms []vmspec.VM
	expected := map[releaseKey]vmspec.VM{}
	for i := range w.Instances {
		s := &w.Instances[i]
		if _, next := slices.BinarySearch(spare, s.ID); !next || s.IsConfidential() || r.packs.statusOf([]string{s.Pack})[s.Pack].State != plan.Complete {
			continue
		}
		key := releaseKey{s.ID, s.Pack, s.SettingsToken()}
		vm, known := r.expected[key]
		if !known {
			var err error
			if vm, err = r.defineOpenedVM(ctx, s, plan.VM{
				ID: appspec.VMID(s.ID, 0), Incarnation: "expected", Pack: s.Pack, Run: true, Copied: s.HasCopies(),
			}); err != nil {
				r.log.Debug("cannot prepare for a takeover", "instance", s.ID, "err", err) // the nodes that run it report the error
				continue
			}
			vm.OwnerKey, vm.Guest.Mesh = s.Owner.String(), r.cfg.GuestMesh.guestMeshConfig(s, r.cfg.Self)
		}
		// No node takes over a replica with volumes that have no copies.
		expected[key] = vm
		if (vm.VolumeBytes == 0 || vm.Copied) && s.Phase != appspec.PhaseStopped {
			vms = append(vms, vm)
		}
	}
	r.expected = expected
	r.cfg.SetStandbyVMs(vms)
}
