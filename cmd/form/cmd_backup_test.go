package main

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// An impossible backup or restore fails at once, with a hint.
func TestImpossibleBackupsAreRefused(t *testing.T) {
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "db", Replicas: 2})
	dir := t.TempDir()
	garbage := filepath.Join(dir, "garbage")
	must(t, os.WriteFile(garbage, []byte("SELECT 1;"), 0o600))
	for _, c := range []struct {
		args string
		code int
		says string
	}{
		{"backup db", api.ExitUsage, "form backups create db -o db.backup"},
		{"backup db -o " + filepath.Join(dir, "out"), api.ExitUsage, "form backup db/0"},
		{"backup nosuch -o " + filepath.Join(dir, "out"), api.ExitNotFound, "nosuch"},
		{"restore " + garbage, api.ExitUsage, "not a complete backup"},
		{"restore " + filepath.Join(dir, "none"), api.ExitNotFound, "no such file"},
		{"clone db/0 db", api.ExitUsage, "instance db already exists"},
		{"clone db/0 DB_2", api.ExitUsage, `"DB_2" is not a valid instance name`},
	} {
		if code, _, talk := h.form(strings.Fields(c.args)...); code != c.code || !strings.Contains(talk, c.says) {
			t.Errorf("form %s: %d %s", c.args, code, talk)
		}
	}
	if _, err := os.Stat(filepath.Join(dir, "out")); err == nil {
		t.Error("a failed backup left its output file behind")
	}
}

// A node may refuse a disk before it has read all of it. The user must see the node's reason, not
// the failed write.
func TestRestoreReportsTheNodesRefusal(t *testing.T) {
	h := newHome(t)
	w := h.shelf()
	pack := w.pack("one", "a", func(*rootnode.Root) {})
	w.close()
	id := h.addInstance(appspec.Spec{Name: "db", Replicas: 1})
	must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning, Ready: true, Generation: 1}}))
	h.daemon.listen(t, func(n *p2p.Node) {
		n.Handle(api.ProtoVolumes, func(_ context.Context, _ peer.ID, s net.Conn) {
			defer s.Close()
			var r api.VolumesRequest
			if err := api.ReadHeader(s, &r); err == nil && api.WriteHeader(s, api.StreamReply{OK: true}) == nil {
				_ = api.WriteHeader(s, api.VolumesReply{Error: "there is no room", Exit: api.ExitFailed}) // form checks the reply
			}
		})
	})
	disk := make([]byte, 4<<20)
	rand.NewChaCha8([32]byte{}).Read(disk)
	var file bytes.Buffer
	_, c, _ := h.app()
	must(t, edit.Spec(t.Context(), c, api.Instance{ID: id, Owner: stmt.KeyOf(h.owner)}, func(s *appspec.Spec) { s.Pack = pack }))
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		export := func(w io.Writer) error { return s.Export(t.Context(), cid.MustParse(pack), w) }
		return backup.WriteDisks(&file, stmt.KeyOf(h.owner), backup.Manifest{Name: "db", Pack: pack}, export, 0, int64(len(disk)), bytes.NewReader(disk))
	}))
	b, err := backup.Open(&file, h.owner)
	must(t, err)
	if _, err := restore.Run(t.Context(), c, b, restore.Target{}); err == nil || !strings.Contains(err.Error(), "there is no room") {
		t.Errorf("Restore returned %v, want the node's reason for refusing", err)
	}
}

func TestBackupOpensOnlyWithItsOwnersKey(t *testing.T) {
	h := newHome(t)
	other := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{9}, ed25519.SeedSize))
	file := filepath.Join(t.TempDir(), "db.backup")
	var b bytes.Buffer
	must(t, backup.WriteDisks(&b, stmt.KeyOf(other), backup.Manifest{Name: "db"}, func(io.Writer) error { return nil }, 0, 4, strings.NewReader("disk")))
	must(t, os.WriteFile(file, b.Bytes(), 0o600))
	if code, _, talk := h.form("restore", file); code != api.ExitNotAllowed || !strings.Contains(talk, "another owner's key") {
		t.Errorf("%d %s", code, talk)
	}
	t.Setenv("FORM_OWNER", stmt.KeyOf(other).String())
	for _, args := range [][]string{{"restore", file}, {"restore", "--check", file}} {
		if code, _, talk := h.form(args...); code != api.ExitNotAllowed || !strings.Contains(talk, "this is a limited key") {
			t.Errorf("%v with a limited key of that owner: %d %s", args, code, talk)
		}
	}
}
