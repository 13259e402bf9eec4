package main

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// runOnVolumes reads or writes the start of the volumes of one replica of db.
func (r *dataRig) runOnVolumes(slot int, verb, arg string) string {
	r.t.Helper()
	var out bytes.Buffer
	exit, err := guests.RunCommand(r.ctx, r.c, r.instance("db"), verbs.Ref{Name: "db", Slot: slot}, guests.Command{
		Argv: []string{vmhost.FakeDiskCommand, verb, "volumes", "0", arg},
		IO:   guestwire.ExecIO{Stdin: strings.NewReader(""), Stdout: &out, Stderr: &out},
	})
	if err != nil || exit != 0 {
		r.t.Fatalf("%s on db/%d exits with %d: %v %s", verb, slot, exit, err, &out)
	}
	return out.String()
}

// shipTwoReplicas gives each replica its number as data, and returns a check for that.
func (r *dataRig) shipTwoReplicas(settings ship.Settings) (check func()) {
	settings.Replicas = 2
	shipped, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "db", Settings: settings, Secrets: []edit.Secret{password}})
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: r.pack.String(), All: true}))
	for slot := range 2 {
		r.runOnVolumes(slot, "write", fmt.Sprint(slot))
	}
	return func() {
		r.t.Helper()
		for slot := range 2 {
			if got := r.runOnVolumes(slot, "read", "1"); got != fmt.Sprint(slot) {
				r.t.Fatalf("db/%d has %q", slot, got)
			}
		}
	}
}

func TestADeletedInstanceReturnsWithAllReplicas(t *testing.T) {
	t.Parallel()
	db := verbs.Ref{Name: "db", Slot: -1}
	for _, how := range []string{"with copies", "interrupted", "one never ran", "a node is down"} {
		t.Run(how, func(t *testing.T) {
			r, settings, want := newDataRig(t), ship.Settings{}, 2
			if how == "with copies" {
				settings.Replicate = syncCopies
			}
			check := r.shipTwoReplicas(settings)
			if how == "one never ran" {
				want = 3
				r.must(lifecycle.Scale(r.ctx, r.c, r.instance("db"), want))
			}
			replicas := r.instance("db").Replicas
			r.cfg.Route.Socket = r.procOf(replicas[0].Node).socket()
			r.remove("db")
			var cancel func()
			r.ctx, cancel = context.WithTimeout(r.ctx, await.DefaultHold) // the ship must not wait for the slots without a node
			defer cancel()
			switch how {
			case "interrupted":
				ctx, kill := context.WithCancel(r.ctx)
				defer kill()
				if _, err := restore.Deleted(progress.WithObserver(ctx, func(e progress.Event) {
					if strings.Contains(e.Text, "starts its app once") {
						kill()
					}
				}), r.c, db, restore.Target{}); err == nil {
					t.Fatal("the restore was not interrupted")
				}
			case "a node is down":
				r.dial()
				testwait.Until(t, time.Minute, "the record of the deletion", func() bool {
					records, err := edit.DeletedRecords(r.ctx, r.c)
					return err == nil && len(records) > 0
				})
				r.procOf(replicas[1].Node).kill()
				if _, err := restore.Deleted(r.ctx, r.c, db, restore.Target{}); verbs.ExitCode(err) != api.ExitUnreachable {
					t.Fatalf("without the volumes of db/1: %v", err)
				}
				done, err := restore.Deleted(r.ctx, r.c, db, restore.Target{AcceptLoss: true})
				r.must(err)
				if r.runOnVolumes(0, "read", "1") != "0" || len(done.Instance.Spec.Restoring) != 1 {
					t.Errorf("want db/0 with its data, and db/1 waiting: %+v", done.Instance)
				}
				return
			}
			done, err := restore.Deleted(r.ctx, r.c, db, restore.Target{})
			r.must(err)
			if i := done.Instance; i.Desired.Replicas != want || len(i.Spec.Restoring) != want-2 || len(i.Spec.Operators) > 0 {
				t.Fatalf("db has %d replicas and %+v", i.Desired.Replicas, i.Spec)
			}
			check()
		})
	}
}

func TestLostReplicasAreRestoredOneByOne(t *testing.T) {
	r := newDataRigOn(t, func(*dataRig) []*proc { return swarm(t, 4) })
	check := r.shipTwoReplicas(ship.Settings{On: verbs.Hosts{r.procs[2].key.String(), r.procs[3].key.String()}})
	r.must(ship.Update(r.ctx, r.c, r.instance("db"), ship.Settings{On: verbs.Hosts{verbs.AnyHost}, KeepSSHKeys: true}))
	var files [2]bytes.Buffer
	for slot := range files {
		_, err := backups.Create(r.ctx, r.c, backups.Request{Instance: verbs.Ref{Name: "db", Slot: slot}, To: &files[slot]})
		r.must(err)
	}
	r.procs[2].kill()
	r.procs[3].kill()
	r.waitFor("db", "the loss of both nodes", func(i api.Instance) bool { return i.Replicas[0].Live == "dead" && i.Replicas[1].Live == "dead" })
	for slot := range files {
		_, err := r.restore(r.ctx, files[slot].Bytes(), restore.Target{})
		r.must(err)
	}
	check()
}

func TestTheRestoreOfAnUnknownNameDoesNotWait(t *testing.T) {
	r := newDataRig(t)
	ctx, cancel := context.WithTimeout(r.ctx, time.Minute)
	defer cancel()
	if _, err := restore.Deleted(ctx, r.c, verbs.Ref{Name: "typo", Slot: -1}, restore.Target{}); verbs.ExitCode(err) != api.ExitNotFound {
		t.Error(err)
	}
}

func TestVolumesThatTheLastReleaseDidNotUseReturnOnRequest(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	r.pack = r.packWith("")
	r.release("without volumes", nil)
	id := r.instance("db").ID
	r.remove("db")
	var offered atomic.Bool
	_, err := restore.Deleted(progress.WithObserver(r.ctx, func(e progress.Event) {
		offered.CompareAndSwap(false, strings.Contains(e.Text, "--deleted "+id+"/0 --name db-old"))
	}), r.c, verbs.Ref{Name: "db", Slot: -1}, restore.Target{})
	r.must(err)
	if !offered.Load() {
		t.Error("no warning names the volumes")
	}
	_, err = restore.Deleted(r.ctx, r.c, verbs.Ref{Name: id}, restore.Target{Name: "db-old"})
	r.must(err)
	r.hasRows("db-old", 5)
}
