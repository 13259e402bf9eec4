package main

import (
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt/stmt"
)

// The data folder and the backup that acb620b3 wrote (see testdata/released/make-volumes.sh) open
// whole: state, secret, store, history, volumes and checkpoints.
func TestReleasedVersionsVolumesAndBackup(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	p := newProc(t, "--accept", "any", "--name", "released") // as the fixture was made
	if out, err := exec.Command("tar", "-C", p.dir, "-xzf", "testdata/released/acb620b3.tar.gz").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	p.args[2] = filepath.Join(p.dir, "node")
	p.start()
	owner := newClient(t, p.describe().Network.NetworkID())
	var err error
	owner.owner, err = keystore.Load(filepath.Join(p.dir, "owner.key"), nil)
	check(err)
	c := owner.to(p)
	list, err := c.Instances(ctx, nil)
	if err != nil || len(list) != 1 {
		t.Fatalf("instances: %+v, %v", list, err)
	}
	i := list[0]
	if i.Name != "web" || i.Owner != stmt.KeyOf(owner.owner) || i.Spec.Env["MODE"] != "released" || len(i.Spec.Delegates) != 1 {
		t.Errorf("the instance is %+v", i)
	}
	k := &keyring{honest: &honest{client: owner, procs: []*proc{p}, id: i.ID, replicas: 1}, host: p, clients: map[string]*client{"owner": owner}}
	k.waitRunning() // the replica starts only if the node can decrypt its secret
	if secrets, err := c.Secrets(ctx, i.ID); err != nil || len(secrets) != 1 || secrets[0].Name != "TOKEN" || !slices.Contains(secrets[0].Nodes, p.key) {
		t.Errorf("secrets: %+v, %v", secrets, err)
	}
	if pack, err := c.Pack(ctx, i.Pack); err != nil || !pack.Complete {
		t.Errorf("the pack: %+v, %v", pack, err)
	}

	written, err := os.ReadFile(filepath.Join(p.dir, "node", "history", "events.jsonl"))
	check(err)
	var events []string
	check(c.History(ctx, api.HistoryOptions{}, func(e history.PastEvent) error { events = append(events, e.Text); return nil }))
	old := slices.Index(events, "released stopped formd: it received SIGTERM")
	if old < 0 || events[0] != "released started formd acb620b3" || !strings.Contains(strings.Split(string(written), "\n")[old], "SIGTERM") {
		t.Errorf("the history lacks old events:\n%s", strings.Join(events, "\n"))
	}

	download := func(checkpoint string) []byte {
		t.Helper()
		s, err := k.open("owner", api.ProtoVolumes, api.VolumesRequest{Instance: i.ID, Checkpoint: checkpoint})
		var reply api.VolumesReply
		check(errors.Join(err, api.ReadHeader(s, &reply), reply.Err()))
		disk := make([]byte, reply.Size)
		_, err = io.ReadFull(s, disk)
		check(err)
		return disk
	}
	check(c.Checkpoint(ctx, i.ID, api.CheckpointRequest{Verb: api.CheckpointTake, Name: "today"}))
	for checkpoint, rows := range map[string]int{"three": 3, "five": 5, "nine": 9, "today": 14} {
		if n := bytes.Count(download(checkpoint), []byte{'r'}); n != rows {
			t.Errorf("checkpoint %s has %d rows, want %d", checkpoint, n, rows)
		}
	}

	sealed, err := os.ReadFile(filepath.Join(p.dir, "backup"))
	check(err)
	file, err := backup.Open(bytes.NewReader(sealed), owner.owner)
	check(err)
	if m := file.Manifest; m.Version != 2 || m.Name != "web" || m.Pack != i.Pack || m.Env["MODE"] != "released" || m.Replicas != 1 {
		t.Errorf("the backup's manifest is %+v", m)
	}
	car, err := file.Pack()
	check(err)
	_, err = owner.store.Import(ctx, car)
	var disk bytes.Buffer
	check(errors.Join(err, owner.store.Verify(ctx, cid.MustParse(i.Pack)), file.Disk(&disk)))
	s, err := k.open("owner", api.ProtoVolumes, api.VolumesRequest{Instance: i.ID, Checkpoint: "uploaded", Receive: true})
	check(err)
	_, err = s.Write(disk.Bytes())
	var reply api.VolumesReply
	check(errors.Join(err, s.(interface{ CloseWrite() error }).CloseWrite(), api.ReadHeader(s, &reply), reply.Err()))
	if got := download("uploaded"); !bytes.Equal(got, disk.Bytes()) || bytes.Count(got, []byte{'r'}) != 11 {
		t.Errorf("the backup's disk has %d rows on the node, want 11", bytes.Count(got, []byte{'r'}))
	}
}
