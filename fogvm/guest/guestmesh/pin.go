package guestmesh

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/jsonfile"
)

// ErrPinned means that the host sent an identity that differs from the pinned one.
var ErrPinned = errors.New("the host's value differs from the one saved at the disk's first boot")

// Pin is the identity that the guest received at the first boot of its disk. A live move changes Node.
type Pin struct {
	Network string   `json:"network"`
	Root    stmt.Key `json:"root"`
	stmt.Settings
	Owner    stmt.Key `json:"owner"`
	Node     stmt.Key `json:"node"`
	Instance string   `json:"instance"`
	Slot     int      `json:"slot"`
}

// maxNetwork is longer than any valid network name.
const maxNetwork = 256

func pinOf(cfg guestwire.Config) (Pin, error) {
	if cfg.Mesh == nil {
		return Pin{}, errors.New("mesh: no configuration")
	}
	m := cfg.Mesh
	p := Pin{Network: m.Network, Root: m.Root, Settings: m.Settings, Owner: m.Owner, Node: m.Node, Instance: cfg.Instance, Slot: cfg.Slot}
	if _, err := appspec.ParseDocID(p.Instance); err != nil {
		return Pin{}, fmt.Errorf("mesh: instance: %w", err)
	}
	if err := p.Check(); err != nil {
		return Pin{}, fmt.Errorf("mesh: %w", err)
	}
	if len(p.Network) > maxNetwork || p.Owner.IsZero() || p.Node.IsZero() || p.Slot < 0 || p.Slot >= appspec.MaxReplicas {
		return Pin{}, errors.New("mesh: the configuration names no network, owner, node or slot")
	}
	return p, nil
}

func (p Pin) networkID() stmt.NetworkID { return p.NetworkID(p.Network, p.Root) }

// Files in Config.Dir.
const (
	pinFile        = "pin.json"
	keyFile        = "key"
	statementsFile = "statements"
)

// checkOrSavePin saves p at the first boot, and later checks that p matches the saved pin.
func checkOrSavePin(dir string, p Pin) error {
	var first Pin
	path := filepath.Join(dir, pinFile)
	if err := jsonfile.Read(path, &first); errors.Is(err, fs.ErrNotExist) {
		return jsonfile.Write(path, p)
	} else if err != nil {
		return fmt.Errorf("mesh: pin: %w", err)
	}
	for _, x := range []struct {
		what string
		same bool
	}{
		{"network", first.networkID() == p.networkID()}, {"owner", first.Owner == p.Owner},
		{"instance", first.Instance == p.Instance}, {"slot", first.Slot == p.Slot}, {"node", first.Node == p.Node},
	} {
		if !x.same {
			return fmt.Errorf("mesh: %s: %w", x.what, ErrPinned)
		}
	}
	return nil
}
