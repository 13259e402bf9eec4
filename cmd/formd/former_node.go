package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/node/former"
	"github.com/formthefog/formation/internal/protocol/wellknown"
)

// setFormerNodeAside empties the data folder if form has asked for that, or if the ticket replaces a
// network that was never used.
func (d *formd) setFormerNodeAside() error {
	data := d.cfg.Data
	if d.replacesUnusedNetwork() {
		if err := former.Request(data); err != nil {
			return err
		}
	}
	if !former.IsRequested(data) {
		return nil
	}
	if err := stopUnmanagedGuests(context.Background(), data, io.Discard, d.log); err != nil {
		return err
	}
	dir, err := former.Finish(data, d.now())
	if err != nil {
		return fmt.Errorf("set the former node aside: %w", err)
	}
	fmt.Fprintf(d.stderr, "formd: this is a new node; the keys and files of the former one are in %s\n", dir)
	return nil
}

// replacesUnusedNetwork reports whether the ticket admits this node to another network than the one that it
// has created, and that one has no instance, no disk and no other node. In any doubt it reports false, and
// loadIdentity then explains the conflict.
func (d *formd) replacesUnusedNetwork() bool {
	var own identity
	text, err := os.ReadFile(d.dataPath("network.json"))
	if d.cfg.Join == "" || err != nil || json.Unmarshal(text, &own.networkFile) != nil {
		return false
	}
	m, err := stmt.CheckMember(own.Admission, own.networkID(), own.Root)
	if err != nil || !m.Invite.IsZero() || len(own.Bootstrap) > 0 {
		return false
	}
	t, err := stmt.ParseTicket(d.cfg.Join)
	if address, ok := wellknown.ParseAddress(d.cfg.Join); ok {
		t, err = wellknown.Fetch(context.Background(), nil, address)
	}
	if err == nil && !t.Root.IsZero() {
		_, err = t.Join(m.Key, stmt.RoleNode, d.now())
	}
	if err != nil || t.Network() == own.networkID() || hasDisks(d.dataPath(vmFolder)) {
		return false
	}
	a, err := auditState(d.cfg.Data, func(crdt.Found) error { return nil })
	return err == nil && a.Damage == nil && !a.Resync && len(a.View.Instances()) == 0 && countOtherNodes(a.View, m.Key) == 0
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
