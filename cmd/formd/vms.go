package main

import (
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"os"

	"github.com/formthefog/formation/cmd/internal/node/replicas/guests"
	"github.com/formthefog/formation/cmd/internal/node/report/abuse"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt/appspec"
	planworld "github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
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
func (d *formd) mostVolumeBytes(id string, has vmspec.Size) uint64 {
	v, w := d.state.View(), planworld.World(d.rec.World())
	self, isPublished := v.Node(d.id.NodeKey())
	for _, c := range w.Own(d.id.NodeKey()) {
		spec, exists := v.Instance(c.Instance)
		if !isPublished || !exists || appspec.VMID(c.Instance, c.Slot) != id {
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

// bridgeConfig returns the bridge on which the operators' guests get a second network card, or nil.
func (d *formd) bridgeConfig(mesh netip.Prefix) *vmhost.Bridge {
	if d.cfg.VMNet != "bridge" || d.cfg.VMDriver != vmhost.DriverQEMU {
		return nil
	}
	return &vmhost.Bridge{Name: d.cfg.Bridge, Mesh: mesh, Serves: d.isOperator}
}

func (d *formd) isOperator(owner string) bool {
	k, err := stmt.ParseKey(owner)
	return err == nil && d.terms.IsOperator(k)
}

// checkBridge refuses an unusable bridge before anything is created. The mesh prefix of an existing
// or joined network is checked later, when it is known.
func (d *formd) checkBridge() error {
	var mesh netip.Prefix
	if _, err := os.Stat(d.dataPath("network.json")); errors.Is(err, fs.ErrNotExist) && d.cfg.Join == "" {
		mesh = d.cfg.Settings().Full().Prefix4
	}
	if b := d.bridgeConfig(mesh); b != nil {
		return bridgeProblem(b.Check())
	}
	return nil
}

// bridgeProblem converts a bridge error to a Problem with a hint.
func bridgeProblem(err error) error {
	if e, ok := errors.AsType[*vmhost.BridgeError](err); ok {
		return api.Problemf(api.ExitUsage, "vm-net: %s", e.Problem).WithHint(e.Hint)
	}
	return err
}

// openStrangerRules opens the log of flows, and returns the rules for the guests of strangers.
func (d *formd) openStrangerRules() (*vmhost.StrangerRules, error) {
	closed, err := config.ParseClosedPorts(d.cfg.StrangerClosedPorts)
	if err != nil {
		return nil, usageProblem(err)
	}
	if d.flows, err = flowlog.Open(d.dataPath("flows"), d.log.With("part", "flows")); err != nil {
		return nil, err
	}
	c := d.cfg
	rates := vmhost.Rates{SendSpeed: uint64(c.StrangerSendSpeed), ReceiveSpeed: uint64(c.StrangerReceiveSpeed), Connections: uint64(c.StrangerConnections),
		DiskSpeed: uint64(c.StrangerDiskSpeed), DiskOperations: uint64(c.StrangerDiskOps)}
	d.strangerLimits = api.StrangerLimits{SendSpeed: rates.SendSpeed, ReceiveSpeed: rates.ReceiveSpeed, Connections: rates.Connections,
		DiskSpeed: rates.DiskSpeed, DiskOperations: rates.DiskOperations}
	for _, port := range closed {
		d.strangerLimits.ClosedPorts = append(d.strangerLimits.ClosedPorts, int(port))
	}
	return &vmhost.StrangerRules{Limits: vmhost.Limits{Rates: rates, ClosedPorts: closed}, Flows: d.flows, IsStranger: func(owner string) bool {
		k, err := stmt.ParseKey(owner)
		return err != nil || !d.terms.IsOperator(k)
	}}, nil
}

func (d *formd) findFlows(ctx context.Context, q api.FlowQuery) (api.FlowReport, error) {
	return abuse.Find(ctx, d.flows, q)
}
