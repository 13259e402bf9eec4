package main

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/backupjobs"
	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	route "github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/s3test"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testwait"
	storerun "github.com/formthefog/formation/store/run"
)

// newNetwork moves the owner to a new network of one node, with nothing but its key.
func (r *dataRig) newNetwork(args ...string) {
	for _, p := range r.procs {
		p.kill()
	}
	r.procs = []*proc{newProc(r.t, append(args, "--accept", "any")...).start()}
	r.cfg.Route, r.cfg.Store = route.Route{Socket: r.procs[0].socket()}, &verbs.Store{Dir: filepath.Join(r.t.TempDir(), "store")}
	r.dial()
}

// newBackupRig runs the instance db, with five rows and a secret, on one node.
func newBackupRig(t *testing.T, args ...string) *dataRig {
	r := &dataRig{t: t, ctx: t.Context(), key: nodetest.NewKey(t)}
	r.cfg.Key = func() (ed25519.PrivateKey, error) { return r.key, nil }
	r.newNetwork(args...)
	r.pack = r.packWith("/data")
	r.shipWithRows(ship.Settings{Replicas: 1, Replicate: storerun.Replication{Mode: appspec.ReplicateOff}, Env: verbs.Edits{Set: map[string]string{"MODE": "live"}}},
		edit.Secret{Name: "PASSWORD", Value: []byte("tulip"), Env: true})
	return r
}

func (r *dataRig) awaitBackup() {
	testwait.UntilNil(r.t, time.Minute, "the node to make a backup by itself", func() error {
		if list := backups.Statuses(r.ctx, r.c, r.instance("db")); len(list) != 1 || list[0].Last == "" || list[0].Running || list[0].Lacks != "" {
			return fmt.Errorf("%+v", list)
		}
		return nil
	})
}

func (r *dataRig) backUpNow() string {
	r.t.Helper()
	made, err := backups.RunNow(r.ctx, r.c, r.instance("db"), -1, false)
	r.must(err)
	return made[0].Requested
}

func (r *dataRig) listBackups() *backups.List {
	l, err := backups.ListOf(r.ctx, r.c, r.instance("db"), stmt.Key{})
	r.must(err)
	r.t.Cleanup(l.Close)
	return l
}

func (r *dataRig) restoreScheduled(l *backups.List, id string) error {
	b, err := l.Newest(id)
	r.must(err)
	d, err := l.Download(r.ctx, b, r.cfg.Store)
	if err != nil {
		return err
	}
	defer d.Close()
	p, err := restore.PlanScheduled(r.ctx, r.c, d, restore.Target{})
	if err == nil {
		_, err = restore.Apply(r.ctx, r.c, p)
	}
	return err
}

func TestScheduledBackupInS3RestoresInANewNetwork(t *testing.T) {
	t.Parallel()
	bucket := s3test.Start(t)
	r := newBackupRig(t, "--backup-networks", "127.0.0.1")
	r.edit("db", "first")
	wrong := bucket
	wrong.SecretKey = "wrong"
	if _, err := backups.SetSchedule(r.ctx, r.c, r.instance("db"), backups.ScheduleRequest{Place: wrong}); err == nil || r.instance("db").Spec.Backups != (api.BackupSchedule{}) {
		t.Fatalf("wrong credentials give %v", err)
	}
	_, err := backups.SetSchedule(r.ctx, r.c, r.instance("db"), backups.ScheduleRequest{Place: bucket})
	r.must(err)
	r.awaitBackup()

	r.must(lifecycle.Stop(r.ctx, r.c, r.instance("db")))
	r.waitForCode("db", codes.Stopped)
	r.write("db", 7)
	r.edit("db", "second")
	r.backUpNow()
	r.remove("db")

	r.newNetwork()
	l, err := backups.ListIn(r.ctx, bucket, r.key, "")
	r.must(err)
	defer l.Close()
	if len(l.Backups) != 2 || l.Backups[1].StoredBytes > 4<<10 {
		t.Fatalf("want two backups, the second of them small: %+v", l.Backups)
	}
	r.must(r.restoreScheduled(l, ""))
	r.hasRows("db", 7)
	r.runs("db", r.pack, "second")
	i := r.instance("db")
	secrets, err := secrets.List(r.ctx, r.c, i)
	if err != nil || len(secrets) != 2 || secrets[0].Name != "PASSWORD" || !secrets[0].Env || r.variablesOf("db")["MODE"] != "live" || len(i.Spec.HeldFor) > 0 || i.Spec.Backups == (api.BackupSchedule{}) {
		t.Errorf("the new instance has %+v and the secrets %+v, %v", i.Spec, secrets, err)
	}
	r.must(r.restoreScheduled(l, l.Backups[0].ID))
	r.hasRows("db", 5)
	r.runs("db", r.pack, "first")

	// This node's operator has not allowed loopback.
	if _, err := backups.SetSchedule(r.ctx, r.c, i, backups.ScheduleRequest{Place: bucket}); verbs.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a server on the node's loopback gives %v", err)
	}
}

func TestScheduledBackupsInAFolder(t *testing.T) {
	t.Parallel()
	folder := filepath.Join(t.TempDir(), "nas")
	r := newBackupRig(t, "--backup-dir", folder)
	set := func(to string) error {
		_, err := backups.SetSchedule(r.ctx, r.c, r.instance("db"), backups.ScheduleRequest{Place: place.Address{To: to}, Keep: series.Keep{Last: 2}})
		return err
	}
	if outside, unmounted := set(t.TempDir()), set("nightly"); verbs.ExitCode(outside) != api.ExitNotAllowed || unmounted == nil {
		t.Fatalf("a folder outside backup-dir gives %v, and a missing backup-dir %v", outside, unmounted)
	}
	r.must(os.Mkdir(folder, 0o700))
	r.must(set("nightly"))
	r.awaitBackup()
	r.write("db", 6)
	six := r.backUpNow()
	next := r.release("next", nil) // the schedule outlives it
	r.write("db", 8)
	eight := r.backUpNow()
	l := r.listBackups()
	checked, err := l.Verify(r.ctx, l.Backups, r.cfg.Store)
	if err != nil || len(checked) != 2 || checked[0].ID != six || checked[0].Problem+checked[1].Problem != "" || checked[1].Node != r.procs[0].key {
		t.Fatalf("want the last two backups, intact: %+v, %v", checked, err)
	}
	m, err := restore.CheckBackup(bytes.NewReader(r.backUp(false)), "the file", r.key)
	r.must(err)
	if !slices.Equal(m.Settings.SecretNames, []string{"$PASSWORD"}) || len(m.Secrets) != 1 {
		t.Errorf("a backup file has the secrets %v", m.Settings.SecretNames)
	}

	objects, err := filepath.Glob(filepath.Join(folder, "nightly/*/*/data", eight+".*"))
	r.must(err)
	data, err := os.ReadFile(objects[0])
	r.must(err)
	data[len(data)/2]++
	r.must(os.WriteFile(objects[0], data, 0o600))
	if checked, err = l.Verify(r.ctx, l.Backups, r.cfg.Store); err != nil || checked[0].Problem != "" || checked[1].Problem == "" {
		t.Errorf("want damage in the second backup: %+v, %v", checked, err)
	}
	if err := r.restoreScheduled(l, ""); err == nil {
		t.Error("a damaged backup was restored, or an older one instead")
	}
	r.hasRows("db", 8)
	r.must(l.Remove(r.ctx, l.Backups[1:]))
	r.must(r.restoreScheduled(r.listBackups(), ""))
	r.hasRows("db", 6)
	r.runs("db", next, "")

	r.must(os.Rename(folder, folder+"-unmounted"))
	_, err = backups.RunNow(r.ctx, r.c, r.instance("db"), -1, false)
	recorded := false
	r.must(r.procs[0].local.History(r.ctx, api.HistoryOptions{}, func(e history.PastEvent) error {
		recorded = recorded || e.Kind == backupjobs.KindFailed && e.Name == "db"
		return nil
	}))
	if status := backups.Statuses(r.ctx, r.c, r.instance("db")); err == nil || !strings.Contains(status[0].Failure, folder) || !recorded || r.procs[0].metrics()["formd_backups_failing"] != 1 {
		t.Errorf("a failed backup gives %v and %+v; its event is recorded: %v", err, status, recorded)
	}
	r.must(os.Rename(folder+"-unmounted", folder))
	_, err = backups.EndSchedule(r.ctx, r.c, r.instance("db"))
	r.must(err)
	testwait.Until(t, time.Minute, "the schedule to end", func() bool { return r.procs[0].metrics()["formd_backups_scheduled"] == 0 })
	if l, err = backups.ListIn(r.ctx, place.Address{To: filepath.Join(folder, "nightly")}, r.key, ""); err != nil || len(l.Backups) != 1 {
		t.Errorf("after the end of the schedule, the folder has %+v, %v", l, err)
	}
}

func TestNewestBackupMayBeInTheFolderOfAFormerNode(t *testing.T) {
	r := newCopiesRig(t)
	first := r.awaitHolder(nil, 1)
	second := r.otherThan(first)
	moveTo := func(p *proc) {
		_, err := move.Run(r.ctx, r.c, move.Request{Instance: r.instance("db"), Replica: verbs.Ref{Slot: -1}, To: p.key.String(), Wait: true})
		r.must(err)
		r.awaitHolder(r.otherThan(p), 1)
		r.awaitBackup()
	}
	r.addRow("first node")
	_, err := backups.SetSchedule(r.ctx, r.c, r.instance("db"), backups.ScheduleRequest{Place: place.Address{To: "nightly"}, SameDisk: true})
	r.must(err)
	r.awaitBackup()
	moveTo(second)
	r.addRow("second node")
	oldest := r.listBackups().Backups[0].Made
	testwait.Until(t, time.Minute, "a later second", func() bool { return time.Now().Unix() > oldest.Unix() })
	newest := r.backUpNow()
	moveTo(first)
	if b, err := r.listBackups().Newest(""); err != nil || b.ID != newest {
		t.Fatalf("the newest backup is %+v, %v; want %s", b, err, newest)
	}
	r.runOnDisk("write", "volumes", "0", "a mistake")
	r.must(r.restoreScheduled(r.listBackups(), ""))
	r.addRow("restored")

	r.use(first)
	second.kill()
	rest := r.listBackups()
	if b, err := rest.Newest(""); err == nil {
		t.Errorf("without the node that has the newest backup, %s counts as the newest", b.ID)
	}
	_, err = rest.Newest(rest.Backups[0].ID)
	r.must(err)
}

func TestBackupsStayReadableAfterAMoveToANodeWithoutFolders(t *testing.T) {
	r := newCopiesRig(t)
	second := r.otherThan(r.awaitHolder(nil, 1))
	r.use(r.otherThan(second))
	r.addRow("first node")
	_, err := backups.SetSchedule(r.ctx, r.c, r.instance("db"), backups.ScheduleRequest{Place: place.Address{To: "nightly"}, SameDisk: true})
	r.must(err)
	r.awaitBackup()
	second.kill()
	second.args = append(second.args, "--backup-dir", "off")
	second.start()
	r.awaitHolder(second, 1)
	_, err = move.Run(r.ctx, r.c, move.Request{Instance: r.instance("db"), Replica: verbs.Ref{Slot: -1}, To: second.key.String(), Wait: true})
	r.must(err)
	r.runOnDisk("write", "volumes", "0", "a mistake")
	r.must(r.restoreScheduled(r.listBackups(), ""))
	r.addRow("restored")
}

func TestNextNodeContinuesTheBackups(t *testing.T) {
	r := newCopiesRig(t, "--backup-dir", t.TempDir())
	first := r.awaitHolder(nil, 1)
	second := r.otherThan(first)
	r.use(second)
	r.awaitHolder(nil, 1)
	r.addRow("first node")
	_, err := backups.SetSchedule(r.ctx, r.c, r.instance("db"), backups.ScheduleRequest{Place: place.Address{To: "shared"}})
	r.must(err)
	r.awaitBackup()

	r.must(first.local.Drain(r.ctx, true))
	testwait.Until(t, time.Minute, "db to move", func() bool {
		return slices.ContainsFunc(r.instance("db").Replicas, func(x api.Replica) bool { return x.Ready && x.Node == second.key })
	})
	r.awaitBackup()
	r.addRow("second node")
	r.backUpNow()
	list := r.listBackups().Backups
	if len(list) != 2 || list[0].Node != first.key || list[1].Node != second.key || list[1].StoredBytes > 4<<10 {
		t.Fatalf("want one backup of each node, the second of them small: %+v", list)
	}
	r.runOnDisk("write", "volumes", "0", "a mistake")
	r.must(r.restoreScheduled(r.listBackups(), ""))
	r.addRow("restored")
}

func TestOnlyTheOwnersKeyReachesBackups(t *testing.T) {
	t.Parallel()
	k, ctx := newKeyring(t), t.Context()
	owner := k.signer("owner").String()
	for name, c := range k.clients {
		_, read := k.open(name, api.ProtoBackups, api.BackupFolderRequest{Folder: "nightly", Verb: api.BackupFolderList, Name: owner})
		_, write := c.to(k.host).CheckBackupPlace(ctx, k.id, api.BackupPlace{To: "nightly"})
		for _, err := range []error{read, write} {
			if (err == nil) != (name == "owner") || err != nil && api.ExitCode(err) != api.ExitNotAllowed {
				t.Errorf("as %s: %v", name, err)
			}
		}
	}
	around := api.BackupFolderRequest{Folder: "nightly", Verb: api.BackupFolderList, Name: k.signer("stranger").String() + "/../" + owner}
	if _, err := k.open("stranger", api.ProtoBackups, around); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("a path into another owner's backups gives %v", err)
	}

	// A delegate can change the spec, but the node follows the secret.
	key := series.DeriveKey(k.clients["owner"].owner, k.id)
	value, err := json.Marshal(backup.Schedule{Instance: k.id, Seconds: 3600, Keep: series.Keep{Last: 1}, Place: place.Address{To: "nightly"}, Key: key[:]})
	if err != nil {
		t.Fatal(err)
	}
	frame, err := seal.New(value)
	if err != nil {
		t.Fatal(err)
	}
	box, to, err := seal.Box(frame, k.signer("owner"), []stmt.Key{k.host.key})
	if err != nil {
		t.Fatal(err)
	}
	k.submit(k.author.SetSecret(k.id, crdt.Secret{Name: appspec.BackupsSecret, Box: box, Sum: frame.Sum(), To: to}))
	testwait.UntilNil(t, time.Minute, "a backup without a schedule in the spec", func() error {
		list, err := k.clients["limited"].to(k.host).BackupStatuses(ctx, k.id)
		if err == nil && (len(list) != 1 || list[0].Last == "") {
			err = fmt.Errorf("%+v", list)
		}
		return err
	})
}
