package main

import (
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestTicketReplacesOnlyAnUnusedNetwork(t *testing.T) {
	valid := ticketOfNewNetwork(t, stmt.RoleNode, time.Hour)
	for name, c := range map[string]struct {
		first, ticket, file string
		hasPeer, isAside    bool
	}{
		"unused":                   {ticket: valid, file: "vms/.cache/initramfs", isAside: true},
		"an interrupted move":      {file: "former/mesh.key", isAside: true},
		"no ticket":                {},
		"a volume":                 {ticket: valid, file: "vms/.volumes/db-0/disk"},
		"another node":             {ticket: valid, hasPeer: true},
		"an expired ticket":        {ticket: ticketOfNewNetwork(t, stmt.RoleNode, -time.Hour)},
		"a ticket for owners only": {ticket: ticketOfNewNetwork(t, stmt.RoleOwner, time.Hour)},
		"a node that has joined":   {first: ticketOfNewNetwork(t, stmt.RoleNode, time.Hour), ticket: valid},
	} {
		d := &formd{cfg: config.Config{Data: t.TempDir(), Join: c.first}, log: slog.New(slog.DiscardHandler), stderr: io.Discard, now: time.Now}
		id, err := identity.Load(d.cfg, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		state, err := statesync.Open(statesync.ReplicaConfig{Dir: d.dataPath("state"), Key: id.Key, Network: id.Network(), Root: id.Root, RootKey: id.RootKey, Engine: crdt.NewModel()})
		if err != nil {
			t.Fatal(err)
		}
		if c.hasPeer {
			peer := nodetest.NewKey(t)
			record, err := crdt.NewRegisters(peer, id.Network(), 0).Node(crdt.NewState(id.Network(), id.Root, crdt.NewModel()), crdt.Node{})
			if err != nil || state.AdmitMember(t.Context(), stmt.KeyOf(peer), stmt.RoleNode) != nil {
				t.Fatal("cannot admit a peer:", err)
			}
			if _, err := state.Submit(t.Context(), record[0].Statement().Raw); err != nil {
				t.Fatal(err)
			}
		}
		if err := state.Close(); err != nil {
			t.Fatal(err)
		}
		if c.file != "" {
			if err := os.MkdirAll(filepath.Dir(d.dataPath(c.file)), 0o700); err != nil {
				t.Fatal(err)
			}
			nodetest.WriteFile(t, d.dataPath(c.file), []byte("x"), 0o600)
		}
		d.cfg.Join = c.ticket
		if err := d.setFormerNodeAside(); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		kept, _ := filepath.Glob(d.dataPath("former-*/node.key")) // the pattern is valid
		if _, err := os.Stat(d.dataPath("node.key")); (len(kept) == 1) != c.isAside || (err != nil) != c.isAside {
			t.Errorf("%s: set aside %s; the key in the data folder: %v", name, kept, err)
		}
	}
}
