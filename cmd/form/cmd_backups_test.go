package main

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

func (h *home) answers(args string, code int, says string) {
	h.t.Helper()
	if got, out, talk := h.form(strings.Fields(args)...); got != code || !strings.Contains(out+talk, says) {
		h.t.Errorf("form %s: exit %d, want %d and %q:\n%s%s", args, got, code, says, out, talk)
	}
}

func TestImpossibleSchedulesAreRefused(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "db", Replicas: 1, Labels: map[string]string{nodelabel.Volumes: nodelabel.VolumesKept}})
	const set = "manage backups set db "
	h.answers(set, api.ExitUsage, "needs a place")
	h.answers(set+"--to ./here", api.ExitUsage, "a folder of the node")
	h.answers(set+"--to=", api.ExitUsage, "--to is empty")
	h.answers("manage move db --to=", api.ExitUsage, "--to is empty")
	h.answers(set+"--to s3:/bucket/db", api.ExitUsage, "neither a folder nor s3://")
	h.answers(set+"--to nas:/backups", api.ExitUsage, "neither a folder nor s3://")
	h.answers("manage backups ls nightly --node a", api.ExitNotFound, "./nightly")
	h.answers(set+"--to x --every 5", api.ExitUsage, "such as 30m")
	h.answers(set+"--to x --every 10s", api.ExitUsage, "from 1m to 366d")
	h.answers(set+"--to x --keep 0", api.ExitUsage, "daily=7")
	h.answers(set+"--to s3://bucket", api.ExitUsage, "--s3-credentials")
	h.answers(set+"--to x", api.ExitNotFound, "no node runs db")
	for _, verb := range []string{"manage backups ls db", "manage backups off db", "manage backups now db", "restore --instance db"} {
		h.answers(verb, api.ExitNotFound, "db has no schedule")
	}
	h.answers("backups set db --project blog --to x", api.ExitUsage, "cannot be combined")
	h.answers("backups now --project=", api.ExitUsage, "--project is empty")
	h.answers("backups ls --project blog", api.ExitNotFound, "no instance of a project")
	h.answers("restore --project blog", api.ExitUsage, "PLACE")
	h.answers("restore . --project blog --name db", api.ExitUsage, "applies to one instance")
	h.answers("secret rm db "+appspec.BackupsSecret, api.ExitUsage, "form backups off db")

	// The daemon of this test cannot write backups.
	must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning, Ready: true, Generation: 1}}))
	h.daemon.listen(t, func(*p2p.Node) {})
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs}))
	h.answers(set+"--to x", api.ExitFailed, "nothing was changed")
	if spec, _ := h.daemon.View().Instance(id); spec.Backups != (appspec.Backups{}) || len(h.daemon.View().Secrets(id)) > 0 {
		t.Errorf("a refused schedule was signed: %+v", spec)
	}
}

type emptyDisk struct{ series.Disk }

func (emptyDisk) Size() int64         { return series.BlockSize }
func (emptyDisk) HasBlock(int64) bool { return false }

func TestBackupsInAFolderNeedOnlyTheKey(t *testing.T) {
	h, dir := newHome(t), t.TempDir()
	w := h.shelf()
	pack := cid.MustParse(w.pack("one", "a", func(*rootnode.Root) {}))
	w.close()
	ids := map[string]string{}
	_, c, _ := h.app()
	must(t, c.WithStore(t.Context(), func(s *store.Store) error {
		root, err := s.Pack(t.Context(), pack)
		must(t, err)
		for _, name := range []string{"a", "b"} {
			instance := strings.Repeat(name, 32)
			from := series.Source{Name: name, Packs: []series.Pack{
				{CID: pack.String(), Export: func(w io.Writer) error { return s.Export(t.Context(), pack, w, store.WithoutBase()) }},
				{CID: root.Base.String(), Export: func(w io.Writer) error { return s.Export(t.Context(), root.Base, w) }},
			}}
			from.Disks[series.VolumesDisk] = emptyDisk{}
			from.Manifest, err = backup.Manifest{Name: name, Pack: pack.String()}.Encode()
			must(t, err)
			to := series.Series{Place: place.Folder{Dir: dir}, Owner: stmt.KeyOf(h.owner), Instance: instance, Key: series.DeriveKey(h.owner, instance)}
			b, err := to.Write(t.Context(), testKey(7), false, func(string) (series.Source, error) { return from, nil })
			must(t, err)
			ids[name] = b.ID
		}
		return nil
	}))
	h.answers("manage backups ls "+dir, api.ExitOK, ids["b"])
	h.answers("manage backups ls "+dir+"/none", api.ExitNotFound, "--node")
	h.answers("manage backups verify "+dir, api.ExitOK, "intact")
	h.answers("manage backups verify "+t.TempDir(), api.ExitNotFound, "no such backups")
	h.answers("restore "+dir, api.ExitUsage, "--instance a/0")

	objects, err := filepath.Glob(filepath.Join(dir, "*/b*/data/*"))
	must(t, err)
	must(t, os.Remove(objects[0]))
	h.answers("manage backups verify "+dir, api.ExitFailed, "1 of 2 backups cannot be restored")
	h.answers("restore "+dir+" --instance b", api.ExitFailed, "nothing was changed")
	h.answers("manage backups rm "+dir, api.ExitUsage, "--all")
	h.answers("manage backups rm "+dir+" --all", api.ExitUsage, "several instances")
	h.answers("manage backups rm "+dir+" nosuch", api.ExitNotFound, "has no backup")
	h.answers("manage backups rm "+dir+" --all --instance b", api.ExitOK, "deleted 1 backup of b")
	h.answers("manage backups verify "+dir, api.ExitOK, ids["a"])
}

func TestUpRecordsDependenciesForARestore(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("db: {image: 'app:1'}", "web: {image: 'app:1', depends_on: [db]}")
	h.answers("up -d", api.ExitOK, "created")
	if needs := h.service("web").Needs; !slices.Equal(needs, []string{"shop-db"}) {
		t.Errorf("web needs %v", needs)
	}
	h.answers("backups now --project shop", api.ExitNotFound, "form backups set --project shop")
}
