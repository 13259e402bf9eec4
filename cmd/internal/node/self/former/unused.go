package former

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/membership"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/wellknown"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

// ReplacesUnusedNetwork reports whether the ticket admits this node to another network than the one that it
// has created, and that one has no instance, no disk and no other node. In any doubt it reports false, and
// identity.Load then explains the conflict.
func ReplacesUnusedNetwork(c config.Config, engine crdt.SpecEngine, now time.Time) bool {
	own, node, isFounder := identity.FoundedNetwork(c.Data)
	if c.Join == "" || !isFounder {
		return false
	}
	t, err := stmt.ParseTicket(c.Join)
	if address, ok := wellknown.ParseAddress(c.Join); ok {
		t, err = wellknown.Fetch(context.Background(), nil, address)
	}
	if err == nil && !t.Root.IsZero() {
		_, err = t.Join(node, stmt.RoleNode, now)
	}
	if err != nil || t.Network() == own || hasDisks(filepath.Join(c.Data, config.VMFolder)) {
		return false
	}
	a, err := identity.AuditState(c.Data, engine, func(statesync.Found) error { return nil })
	return err == nil && a.Damage == nil && !a.Resync && len(a.View.Instances()) == 0 && membership.CountOtherNodes(a.View, node) == 0
}

// hasDisks reports whether the folder of VMs has a file that a guest may have written.
func hasDisks(vms string) (found bool) {
	_ = filepath.WalkDir(vms, func(path string, e fs.DirEntry, err error) error { // an error counts as a disk
		switch inside := strings.TrimPrefix(path, vms+"/"); {
		case inside == ".cache" || inside == ".usage" || inside == ".logs":
			return fs.SkipDir
		case err != nil && path == vms && os.IsNotExist(err):
		case err != nil || e.Type().IsRegular() && strings.Contains(inside, "/"):
			found = true
			return fs.SkipAll
		}
		return nil
	})
	return found
}
