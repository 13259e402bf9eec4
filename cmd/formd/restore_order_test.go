package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

func (r *dataRig) addNode() *proc {
	r.procs = append(r.procs, newProc(r.t, "--join", r.procs[0].ticket(), "--takeover-delay", "1s").start())
	return r.procs[len(r.procs)-1]
}

func (r *dataRig) awaitDisk(what string, is func(verbs.NodeDisk) bool) (found verbs.NodeDisk) {
	r.t.Helper()
	testwait.Until(r.t, 2*time.Minute, what, func() bool {
		all, err := rollback.Disks(r.ctx, r.c, r.instance("db"))
		r.must(err)
		return slices.ContainsFunc(all.Disks, func(d verbs.NodeDisk) bool { found = d; return is(d) })
	})
	return found
}

// The test does the steps of a form that is killed after it has signed. The holder dies before it hears of that.
func TestAStandbyFinishesTheRestoreOfACheckpointOnce(t *testing.T) {
	r := newCopiesRig(t)
	r.addNode()
	first := r.awaitHolder(nil, 2)
	r.use(r.otherThan(first))
	r.runOnDisk("write", "volumes", "0", "saved")
	r.must(r.checkpoint(r.ctx, "saved"))
	r.runOnDisk("write", "volumes", "0", "wrong")
	i := r.instance("db")
	for _, p := range append([]*proc{first}, r.procs...) {
		r.must(checkpoints.Request(r.ctx, r.c, i, api.Replica{Node: p.key}, api.CheckpointRequest{Verb: api.CheckpointBind, Restore: "r1", Name: "saved"}))
	}
	first.kill()
	r.must(edit.Spec(r.ctx, r.c, i, func(s *appspec.Spec) { s.Restores, s.Restart = map[int]appspec.Restore{0: {ID: "r1"}}, s.Restart+1 }))
	r.awaitHolder(first, 1)
	if got, left := r.runOnDisk("read", "volumes", "0", "5"), r.instance("db").Spec.Restoring; got != "saved" || len(left) > 0 {
		t.Fatalf("after the takeover, the volumes have %q, and the slots %v wait for a restore", got, left)
	}
	r.addRow("newer")

	first.start()
	r.dial()
	r.awaitHolder(first, 2)
	_, err := move.Run(r.ctx, r.c, move.Request{Instance: r.instance("db"), Replica: verbs.Ref{Slot: -1}, To: first.key.String(), Wait: true})
	r.must(err)
	r.must(lifecycle.Restart(r.ctx, r.c, r.instance("db")))
	r.must(await.Ready(r.ctx, r.c, i.ID, await.Release{Pack: i.Pack}))
	r.addRow("moved")
}

func TestARestoreAloneReplacesAllCopies(t *testing.T) {
	r := newCopiesRig(t)
	r.must(edit.Spec(r.ctx, r.c, r.instance("db"), func(s *appspec.Spec) { s.Copies = 2 }))
	holder := r.awaitHolder(nil, 1)
	r.addRow("saved")
	file, saved := r.backUp(false), r.rows
	r.addRow("only on the lost nodes")
	lost, next := r.rows, r.addNode()
	r.use(next)
	testwait.UntilNil(t, time.Minute, "the new node to know db", func() error { _, err := r.find("db"); return err })
	r.awaitHolder(nil, 1)
	r.procs[0].kill()
	r.procs[1].kill()
	r.waitForCode("db", codes.NodeSilent)

	done, err := r.restore(r.ctx, file, restore.Target{})
	r.must(err)
	if done.Node != next.key || done.Instance.Spec.Replicate != appspec.ReplicateSync {
		t.Fatalf("db is restored on %s, with %+v", done.Node, done.Instance.Spec)
	}
	r.rows = saved
	r.addRow("restored")

	holder.start()
	r.awaitHolder(holder, 1)
	r.addRow("a node has returned")
	r.dial()
	kept := r.awaitDisk("the data of the returned node", func(d verbs.NodeDisk) bool {
		return d.Node == next.key && strings.HasPrefix(d.Name, "before-takeover-")
	})
	r.must(r.returnTo(r.ctx, kept.Name, checkpoints.ScopeUsual))
	if got := r.runOnDisk("read", "volumes", "0", strconv.Itoa(len(lost))); got != lost {
		t.Errorf("the returned node has kept %q, want %q", got, lost)
	}
	r.awaitDisk("its root disk", func(d verbs.NodeDisk) bool {
		return kept.DiskBytes > 0 || d.Node == holder.key && d.State == api.DiskAside
	})
}

func TestARestoreAloneReplacesTheOnlyHost(t *testing.T) {
	t.Parallel()
	t.Run("running", func(t *testing.T) { replaceTheOnlyHost(t, false) })
	t.Run("stopped", func(t *testing.T) { replaceTheOnlyHost(t, true) })
}

func replaceTheOnlyHost(t *testing.T, isStopped bool) {
	r := newDataRig(t)
	next, lost := r.procs[0], r.procs[1]
	r.shipWithRows(ship.Settings{On: verbs.Hosts{lost.key.String()}}, password)
	file := r.backUp(false)
	r.write("db", 9)
	lost.kill()
	r.waitForCode("db", codes.NodeSilent)
	if isStopped {
		r.must(lifecycle.Stop(r.ctx, r.c, r.instance("db")))
	}
	if _, err := r.restore(r.ctx, file, restore.Target{}); err == nil || !strings.Contains(err.Error(), "none of the hosts") {
		t.Fatalf("without a host, the restore ends with %v", err)
	}
	to := restore.Target{On: verbs.Hosts{next.key.String()}}
	ctx, kill := context.WithCancel(r.ctx)
	defer kill()
	if _, err := r.restore(progress.WithObserver(ctx, func(e progress.Event) {
		if strings.Contains(e.Text, "writing the data") {
			kill()
		}
	}), file, to); err == nil {
		t.Fatal("the restore was not interrupted")
	}
	r.waitForCode("db", codes.AwaitsData)
	_, err := r.restore(r.ctx, file, to)
	r.must(err)
	r.must(edit.Spec(r.ctx, r.c, r.instance("db"), func(s *appspec.Spec) { s.Phase = appspec.PhaseRunning })) // like a deploy key, it sends no secrets
	r.waitForCode("db", codes.Ready)
	lost.start()
	r.waitUntilBack()
	r.awaitDisk("the volumes of the returned node", func(d verbs.NodeDisk) bool { return d.Node == lost.key && d.State == api.DiskVolumesLeft })
	_, err = restore.Deleted(r.ctx, r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{Name: "db-old", On: verbs.Hosts{lost.key.String()}})
	r.must(err)
	r.hasRows("db-old", 9)
	r.hasRows("db", 5)
}

func TestARollbackBringsItsVolumesAlsoToAStoppedInstance(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	for _, isStopped := range []bool{false, true} {
		r.release(strconv.FormatBool(isStopped), nil)
		r.write("db", 9)
		if isStopped {
			r.must(lifecycle.Stop(r.ctx, r.c, r.instance("db")))
		}
		_, err := rollback.ToPack(r.ctx, r.c, rollback.PackRequest{Instance: r.instance("db"), Volumes: true})
		r.must(err)
		r.must(lifecycle.Start(r.ctx, r.c, r.instance("db")))
		r.must(await.Ready(r.ctx, r.c, r.instance("db").ID, await.Release{Pack: r.pack.String()}))
		r.hasRows("db", 5)
	}
}

// The orders name data that the node lacks, as after a takeover.
func TestAnOrderWithoutItsDataHoldsBackOnlyAReleaseThatRequiresIt(t *testing.T) {
	t.Parallel()
	r := newBackupRig(t, "--backup-dir", t.TempDir())
	_, err := backups.SetSchedule(r.ctx, r.c, r.instance("db"), backups.ScheduleRequest{Place: place.Address{To: "nightly"}})
	r.must(err)
	r.awaitBackup()
	r.must(edit.Spec(r.ctx, r.c, r.instance("db"), func(s *appspec.Spec) {
		s.Restores = map[int]appspec.Restore{0: {ID: "upload", Command: "form restore"}}
	}))
	r.waitFor("db", "a remark on the restore", func(i api.Instance) bool {
		return slices.ContainsFunc(status.Remarks(i, stmt.Key.String), func(m status.Remark) bool { return strings.Contains(m.Text, "is not confirmed") })
	})
	r.backUpNow()

	r.must(edit.Spec(r.ctx, r.c, r.instance("db"), func(s *appspec.Spec) {
		s.Restores, s.Restart = map[int]appspec.Restore{0: {ID: "checkpoint", Required: true}}, s.Restart+1
	}))
	r.waitForCode("db", codes.AwaitsData)
	r.must(lifecycle.Start(r.ctx, r.c, r.instance("db")))
	r.must(await.Ready(r.ctx, r.c, r.instance("db").ID, await.Release{Pack: r.pack.String()}))
	r.hasRows("db", 5)
}

func TestARestoreAloneFillsAStoppedInstanceOnANodeWithAnIncompleteCopy(t *testing.T) {
	r := newCopiesRig(t)
	holder := r.awaitHolder(nil, 1)
	next := r.otherThan(holder)
	r.use(next)
	r.addRow("saved")
	file := r.backUp(false)
	r.must(lifecycle.Stop(r.ctx, r.c, r.instance("db")))
	r.waitForCode("db", codes.Stopped)
	volumes := r.volumesFile(r.instance("db"), api.Replica{Node: next.key})
	holder.kill()
	next.kill()
	r.must(os.Truncate(volumes, 4096))
	next.start()
	r.dial()
	r.waitFor("db", "the loss of all copies", func(i api.Instance) bool {
		p, _ := i.ProtectionOf(0)
		return p.HolderAbsent && p.Successor.IsZero()
	})
	done, err := r.restore(r.ctx, file, restore.Target{})
	r.must(err)
	if done.Node != next.key || done.Instance.Desired.Phase != string(appspec.PhaseStopped) {
		t.Fatalf("db is restored on %s, and is %s", done.Node, done.Instance.Desired.Phase)
	}
	r.must(lifecycle.Start(r.ctx, r.c, r.instance("db")))
	r.awaitHolder(holder, 0)
	r.addRow("restored")
}

func TestARollbackBringsTheVolumesOfEachReplica(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{Replicas: 1, Replicate: storerun.Replication{Mode: appspec.ReplicateOff}})
	r.must(edit.Spec(r.ctx, r.c, r.instance("db"), func(s *appspec.Spec) { s.Replicas = 2 }))
	id := r.instance("db").ID
	r.must(await.Ready(r.ctx, r.c, id, await.Release{Pack: r.pack.String(), All: true}))
	r.must(await.Ready(r.ctx, r.c, id, await.Release{Pack: r.release("next", nil).String(), All: true}))
	r.write("db", 9)
	_, err := rollback.ToPack(r.ctx, r.c, rollback.PackRequest{Instance: r.instance("db"), Volumes: true, Wait: true, All: true})
	r.must(err)
	for slot := range 2 {
		r.awaitDisk("restored volumes", func(d verbs.NodeDisk) bool { return d.Slot == slot && d.Restored != "" })
	}
	r.wantRows("db", 0, 5)
}

func TestAnUploadFollowsATakeover(t *testing.T) {
	testtier.NeedSlow(t)
	r := newCopiesRig(t)
	r.addNode()
	first := r.awaitHolder(nil, 2)
	r.use(r.otherThan(first))
	r.awaitHolder(nil, 2)
	r.addRow("saved")
	b, err := restore.OpenBackup(bytes.NewReader(r.backUp(false)), "the backup", r.key)
	r.must(err)
	r.runOnDisk("write", "volumes", "0", "wrong")
	p, err := restore.NewPlan(r.ctx, r.c, b, restore.Target{})
	r.must(err)
	kill := sync.OnceFunc(first.kill)
	_, err = restore.Apply(progress.WithObserver(r.ctx, func(e progress.Event) {
		if e.Kind == verbs.KindRestore && e.Type == progress.TypeEnd { // the node has the upload
			kill()
		}
	}), r.c, p)
	r.must(err)
	r.awaitHolder(first, 1)
	r.addRow("restored")
}

// replaceHost makes the first node the host of db, and gives it the pack, but no secrets.
func (r *dataRig) replaceHost() {
	_, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "other", On: hostsOf(r.procs[0])})
	r.must(err)
	r.must(edit.Spec(r.ctx, r.c, r.instance("db"), func(s *appspec.Spec) { s.Operators = []stmt.Key{r.procs[0].key} }))
}

func TestAStartSendsTheSecretsThatNoNodeHas(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{On: hostsOf(r.procs[1])}, password)
	r.forgetHost()
	r.replaceHost()
	r.waitForCode("db", codes.AwaitsSecrets)
	r.must(lifecycle.Start(r.ctx, r.c, r.instance("db")))
	r.waitForCode("db", codes.Ready)
}

func TestARestoreAloneFollowsTheRemovalOfTheOnlyNode(t *testing.T) {
	t.Parallel()
	for _, state := range []string{"started empty", "stopped", "without a host"} {
		t.Run(state, func(t *testing.T) {
			dir := t.TempDir()
			r := newDataRigOn(t, func(*dataRig) []*proc { return swarm(t, 2, "--backup-dir", dir) })
			r.shipWithRows(ship.Settings{On: hostsOf(r.procs[1])})
			_, err := backups.SetSchedule(r.ctx, r.c, r.instance("db"), backups.ScheduleRequest{Place: place.Address{To: "shared"}})
			r.must(err)
			r.awaitBackup()
			if state == "stopped" {
				r.must(lifecycle.Stop(r.ctx, r.c, r.instance("db")))
			}
			r.forgetHost()
			to := restore.Target{On: hostsOf(r.procs[0])}
			if state != "without a host" {
				r.replaceHost()
			}
			if state == "started empty" {
				r.waitForCode("db", codes.Ready)
				_, err := secrets.Sync(r.ctx, r.c, r.instance("db"))
				r.must(err)
				testwait.Until(t, time.Minute, "the node to refuse an empty backup", func() bool {
					return strings.Contains(fmt.Sprint(backups.Statuses(r.ctx, r.c, r.instance("db"))), "form restore --instance db/0")
				})
			}
			l := r.listBackups()
			b, err := l.Newest("")
			r.must(err)
			d, err := l.Download(r.ctx, b, r.cfg.Store)
			r.must(err)
			defer d.Close()
			p, err := restore.PlanScheduled(r.ctx, r.c, d, to)
			r.must(err)
			_, err = restore.Apply(r.ctx, r.c, p)
			r.must(err)
			r.hasRows("db", 5)
			r.awaitBackup() // the node has the schedule
		})
	}
}

func TestNoWayBackPublishesAPrivatePort(t *testing.T) {
	r := newDataRig(t)
	setPublic := func(is bool) {
		r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
			root, err := s.Pack(r.ctx, r.pack)
			r.must(err)
			root.Run.Expose = []rootnode.Port{{Port: 80, Proto: "tcp", Public: is}}
			r.pack, err = s.PutPack(r.ctx, *root, r.key)
			return err
		}))
	}
	setPublic(true)
	r.shipWithRows(ship.Settings{})
	r.edit("db", "public")
	r.must(r.checkpoint(r.ctx, "public"))
	file := r.backUp(false)
	setPublic(false)
	r.releaseOnNewDisk("private")
	_, restoreErr := r.restore(r.ctx, file, restore.Target{Scope: checkpoints.ScopeWithPack})
	_, rollbackErr := rollback.PlanToPack(r.ctx, r.c, rollback.PackRequest{Instance: r.instance("db")})
	_, diskErr := rollback.RestoreDisk(r.ctx, r.c, rollback.DiskRestoreRequest{Instance: r.instance("db")})
	for n, err := range []error{restoreErr, rollbackErr, diskErr, r.returnTo(r.ctx, "public", checkpoints.ScopeWithPack)} {
		if err == nil || !strings.Contains(err.Error(), "is private now") {
			t.Errorf("way %d: %v", n, err)
		}
	}
}

func TestTheRevocationOfATicketNamesTheVolumesThatAreLost(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{On: hostsOf(r.procs[1])})
	node, err := admin.FindMember(r.ctx, r.c, r.procs[1].key.String())
	r.must(err)
	heard := ""
	_, err = admin.PlanRevocation(progress.WithObserver(r.ctx, func(e progress.Event) { heard += e.Text }), r.c, node.Admissions[0].Invite.String(), true)
	r.must(err)
	if !strings.Contains(heard, "the data of db/0 exists only on") {
		t.Error(heard)
	}
}

func TestARestoreEndsIfItsNodeLosesTheUpload(t *testing.T) {
	testtier.NeedSlow(t)
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{On: hostsOf(r.procs[1])})
	b, err := restore.OpenBackup(bytes.NewReader(r.backUp(false)), "the backup", r.key)
	r.must(err)
	_, err = restore.Run(progress.WithObserver(r.ctx, func(e progress.Event) {
		if e.Kind == verbs.KindRestore && e.Type == progress.TypeEnd {
			uploads, err := filepath.Glob(r.procs[1].dir + "/data/*/*/*/upload-*")
			r.must(err)
			for _, name := range uploads {
				r.must(os.RemoveAll(name))
			}
		}
	}), r.c, b, restore.Target{})
	if !strings.Contains(fmt.Sprint(err), "no longer has the upload") || len(r.instance("db").Spec.Restoring) > 0 {
		t.Errorf("the restore ends with %v, and leaves the orders %v", err, r.instance("db").Spec.Restoring)
	}
}
