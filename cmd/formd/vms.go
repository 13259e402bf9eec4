package main

import (
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/node/guests"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/tools"
)

// findGuestBinary looks for form-guest beside formd, and then in the PATH.
func findGuestBinary() (string, error) {
	const name = "form-guest"
	path, err := tools.FindBesideSelf(name)
	if err != nil {
		return "", api.Problemf(api.ExitFailed, "%s is neither next to formd nor on PATH", name).
			WithHint("install it next to formd (make build puts both in bin/)")
	}
	return path, nil
}

// mostVolumeBytes lets a restore enlarge volumes as far as a release could: within this node's free capacity, and
// within the owner's quota.
func (d *formd) mostVolumeBytes(id string, has fogvm.Size) uint64 {
	v, w := d.state.View(), plan.World(d.rec.World())
	self, isPublished := v.Node(d.id.NodeKey())
	for _, c := range w.Own(d.id.NodeKey()) {
		spec, exists := v.Instance(c.Instance)
		if !isPublished || !exists || plan.VMID(c.Instance, c.Slot) != id {
			continue
		}
		most := has.VolumeBytes + w.Free(self).Disk
		if allowed, bounded := w.MostDisk(&spec, c.Slot); bounded {
			return min(most, allowed-min(allowed, has.DiskBytes))
		}
		return most
	}
	return has.VolumeBytes
}

func (d *formd) sharedVMs() guests.SharedVMs {
	return guests.SharedVMs{Manager: d.vms, Share: d.terms.DiskShare, HasLimits: d.cfg.MaxPerOwner != ""}
}
