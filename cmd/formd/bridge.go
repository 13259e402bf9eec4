package main

import (
	"errors"
	"io/fs"
	"net/netip"
	"os"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/protocol/api"
)

// bridgeConfig returns the bridge on which the operators' guests get a second network card, or nil.
func (d *formd) bridgeConfig(mesh netip.Prefix) *fogvm.Bridge {
	if d.cfg.VMNet != "bridge" || d.cfg.VMDriver != fogvm.DriverQEMU {
		return nil
	}
	return &fogvm.Bridge{Name: d.cfg.Bridge, Mesh: mesh, Serves: func(owner string) bool {
		k, err := stmt.ParseKey(owner)
		return err == nil && d.terms.IsOperator(k)
	}}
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
	if e, ok := errors.AsType[*fogvm.BridgeError](err); ok {
		return api.Problemf(api.ExitUsage, "vm-net: %s", e.Problem).WithHint(e.Hint)
	}
	return err
}
