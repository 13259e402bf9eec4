package main

import (
	"context"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	verbs "github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/backups/place"
	"github.com/formthefog/formation/internal/testwait"
	storerun "github.com/formthefog/formation/store/run"
)

func (r *dataRig) addNode() *proc {
	r.procs = append(r.procs, newProc(r.t, "--join", r.procs[0].ticket(), "--takeover-delay", "1s").start())
	return r.procs[len(r.procs)-1]
}

func (r *dataRig) awaitDisk(what string, is func(verbs.NodeDisk) bool) (found verbs.NodeDisk) {
	r.t.Helper()
	testwait.Until(r.t, 2*time.Minute, what, func() bool {
		all, err := r.c.Disks(r.ctx, r.instance("db"))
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
		r.must(r.c.RequestCheckpoint(r.ctx, i, api.Replica{Node: p.key}, api.CheckpointRequest{Verb: api.CheckpointBind, Restore: "r1", Name: "saved"}))
	}
	first.kill()
	r.must(r.c.Change(r.ctx, i, func(s *crdt.Spec) { s.Restores, s.Restart = map[int]crdt.Restore{0: {ID: "r1"}}, s.Restart+1 }))
	r.awaitHolder(first, 1)
	if got, left := r.runOnDisk("read", "volumes", "0", "5"), r.instance("db").Spec.Restoring; got != "saved" || len(left) > 0 {
		t.Fatalf("after the takeover, the volumes have %q, and the slots %v wait for a restore", got, left)
	}
	r.addRow("newer")

	first.start()
	r.dial()
	r.awaitHolder(first, 2)
	_, err := r.c.Move(r.ctx, verbs.MoveRequest{Instance: r.instance("db"), Replica: verbs.Ref{Slot: -1}, To: first.key.String(), Wait: true})
	r.must(err)
	r.must(r.c.Restart(r.ctx, r.instance("db")))
	r.must(r.c.WaitReady(r.ctx, i.ID, verbs.Ready{Pack: i.Pack}))
	r.addRow("moved")
}

func TestARestoreAloneReplacesAllCopies(t *testing.T) {
	r := newCopiesRig(t)
	r.must(r.c.Change(r.ctx, r.instance("db"), func(s *crdt.Spec) { s.Copies = 2 }))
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

	done, err := r.restore(r.ctx, file, verbs.RestoreTarget{})
	r.must(err)
	if done.Node != next.key || done.Instance.Spec.Replicate != crdt.ReplicateSync {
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
	r.must(r.returnTo(r.ctx, kept.Name, verbs.ScopeUsual))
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
	r.shipWithRows(verbs.Settings{On: verbs.Hosts{lost.key.String()}})
	file := r.backUp(false)
	r.write("db", 9)
	lost.kill()
	r.waitForCode("db", codes.NodeSilent)
	if isStopped {
		r.must(r.c.Stop(r.ctx, r.instance("db")))
	}
	if _, err := r.restore(r.ctx, file, verbs.RestoreTarget{}); err == nil || !strings.Contains(err.Error(), "none of the hosts") {
		t.Fatalf("without a host, the restore ends with %v", err)
	}
	to := verbs.RestoreTarget{On: verbs.Hosts{next.key.String()}}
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
	r.must(r.c.Start(r.ctx, r.instance("db")))
	r.must(r.c.WaitReady(r.ctx, r.instance("db").ID, verbs.Ready{Pack: r.pack.String()}))
	lost.start()
	r.waitUntilBack()
	r.awaitDisk("the volumes of the returned node", func(d verbs.NodeDisk) bool { return d.Node == lost.key && d.State == api.DiskVolumesLeft })
	_, err = r.c.RestoreDeleted(r.ctx, verbs.Ref{Name: "db", Slot: -1}, verbs.RestoreTarget{Name: "db-old", On: verbs.Hosts{lost.key.String()}})
	r.must(err)
	r.hasRows("db-old", 9)
	r.hasRows("db", 5)
}

func TestARollbackBringsItsVolumesAlsoToAStoppedInstance(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(verbs.Settings{})
	for _, isStopped := range []bool{false, true} {
		r.release(strconv.FormatBool(isStopped), nil)
		r.write("db", 9)
		if isStopped {
			r.must(r.c.Stop(r.ctx, r.instance("db")))
		}
		_, err := r.c.Rollback(r.ctx, verbs.RollbackRequest{Instance: r.instance("db"), Volumes: true})
		r.must(err)
		r.must(r.c.Start(r.ctx, r.instance("db")))
		r.must(r.c.WaitReady(r.ctx, r.instance("db").ID, verbs.Ready{Pack: r.pack.String()}))
		r.hasRows("db", 5)
	}
}

// The orders name data that the node lacks, as after a takeover.
func TestAnOrderWithoutItsDataHoldsBackOnlyAReleaseThatRequiresIt(t *testing.T) {
	t.Parallel()
	r := newBackupRig(t, "--backup-dir", t.TempDir())
	_, err := r.c.SetBackups(r.ctx, r.instance("db"), verbs.ScheduleRequest{Place: place.Address{To: "nightly"}})
	r.must(err)
	r.awaitBackup()
	r.must(r.c.Change(r.ctx, r.instance("db"), func(s *crdt.Spec) { s.Restores = map[int]crdt.Restore{0: {ID: "upload", Command: "form restore"}} }))
	r.waitFor("db", "a remark on the restore", func(i api.Instance) bool {
		return slices.ContainsFunc(verbs.Remarks(i, stmt.Key.String), func(m verbs.Remark) bool { return strings.Contains(m.Text, "is not confirmed") })
	})
	r.backUpNow()

	r.must(r.c.Change(r.ctx, r.instance("db"), func(s *crdt.Spec) {
		s.Restores, s.Restart = map[int]crdt.Restore{0: {ID: "checkpoint", Required: true}}, s.Restart+1
	}))
	r.waitForCode("db", codes.AwaitsData)
	r.must(r.c.Start(r.ctx, r.instance("db")))
	r.must(r.c.WaitReady(r.ctx, r.instance("db").ID, verbs.Ready{Pack: r.pack.String()}))
	r.hasRows("db", 5)
}

func TestARestoreAloneFillsAStoppedInstanceOnANodeWithAnIncompleteCopy(t *testing.T) {
	r := newCopiesRig(t)
	holder := r.awaitHolder(nil, 1)
	next := r.otherThan(holder)
	r.use(next)
	r.addRow("saved")
	file := r.backUp(false)
	r.must(r.c.Stop(r.ctx, r.instance("db")))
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
	done, err := r.restore(r.ctx, file, verbs.RestoreTarget{})
	r.must(err)
	if done.Node != next.key || done.Instance.Desired.Phase != string(crdt.PhaseStopped) {
		t.Fatalf("db is restored on %s, and is %s", done.Node, done.Instance.Desired.Phase)
	}
	r.must(r.c.Start(r.ctx, r.instance("db")))
	r.must(r.c.WaitReady(r.ctx, r.instance("db").ID, verbs.Ready{Pack: done.Instance.Pack})) // gives the node the secrets, if it lacks them
	r.awaitHolder(holder, 0)
	r.addRow("restored")
}

func TestARollbackBringsTheVolumesOfEachReplica(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(verbs.Settings{Replicas: 1, Replicate: storerun.Replication{Mode: crdt.ReplicateOff}})
	r.must(r.c.Change(r.ctx, r.instance("db"), func(s *crdt.Spec) { s.Replicas = 2 }))
	id := r.instance("db").ID
	r.must(r.c.WaitReady(r.ctx, id, verbs.Ready{Pack: r.pack.String(), All: true}))
	r.must(r.c.WaitReady(r.ctx, id, verbs.Ready{Pack: r.release("next", nil).String(), All: true}))
	r.write("db", 9)
	_, err := r.c.Rollback(r.ctx, verbs.RollbackRequest{Instance: r.instance("db"), Volumes: true, Wait: true, All: true})
	r.must(err)
	for slot := range 2 {
		r.awaitDisk("restored volumes", func(d verbs.NodeDisk) bool { return d.Slot == slot && d.Restored != "" })
	}
	r.wantRows("db", 0, 5)
}
