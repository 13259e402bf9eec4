package identity

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
)

// AuditState replays the state log of a stopped node, and checks it against the network in its data directory.
func AuditState(data string, engine crdt.SpecEngine, each func(statesync.Found) error) (statesync.Audit, error) {
	path := filepath.Join(data, "network.json")
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return statesync.Audit{}, api.Problemf(api.ExitNotFound, "%s is not a node's data directory: it has no network.json", data).
			WithHint("give the right directory with --data DIR")
	}
	if err != nil {
		return statesync.Audit{}, err
	}
	var m networkFile
	if err := json.Unmarshal(b, &m); err != nil {
		return statesync.Audit{}, fmt.Errorf("%s: %w", path, err)
	}
	a, err := statesync.AuditLog(filepath.Join(data, "state"), m.Network(), m.Root, engine, each)
	if errors.Is(err, fs.ErrNotExist) {
		return a, api.Problemf(api.ExitNotFound, "%s has no state log", data).WithHint("start formd: it creates a log, and peers restore the state")
	}
	if errors.Is(err, statesync.ErrInUse) {
		return a, api.Problemf(api.ExitFailed, "formd is running with %s", data).WithHint("stop it first, or use form doctor to check a running node")
	}
	return a, err
}

// FoundedNetwork returns the network that the node in a data directory has created itself, and that node's key. It opens
// no key file, and reports false in any doubt.
func FoundedNetwork(data string) (network stmt.NetworkID, node stmt.Key, ok bool) {
	var own networkFile
	if jsonfile.Read(filepath.Join(data, "network.json"), &own) != nil {
		return network, node, false
	}
	m, err := stmt.CheckMember(own.Admission, own.Network(), own.Root)
	if err != nil || !m.Invite.IsZero() || len(own.Bootstrap) > 0 {
		return network, node, false
	}
	return own.Network(), m.Key, true
}
