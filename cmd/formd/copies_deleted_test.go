package main

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestTheDataOfADeletedInstanceComesFromItsLastHolder(t *testing.T) {
	r := newCopiesRig(t)
	db := verbs.Ref{Text: "db", Name: "db", Slot: -1}
	r.awaitHolder(nil, 1)
	r.addRow("first node")
	i := r.instance("db")
	r.must(checkpoints.Create(r.ctx, r.c, i, i.Replicas, "kept", false))
	moved, err := move.Run(r.ctx, r.c, move.Request{Instance: i, Replica: db, Wait: true})
	r.must(err)
	r.awaitHolder(r.procOf(moved.From), 1)
	r.addRow("second node")
	testwait.Until(t, time.Minute, "each disk and the checkpoint to be listed once, on the holder", func() bool {
		survey, err := rollback.Disks(r.ctx, r.c, r.instance("db"))
		r.must(err)
		states := ""
		for _, d := range survey.Disks {
			states += d.State + ","
			if d.Node != moved.To {
				return false
			}
		}
		return states == api.DiskVolumes+","+api.DiskInUse+","+api.DiskCheckpoint+","
	})

	r.remove("db")
	restored, err := restore.Deleted(r.ctx, r.c, db, restore.Target{Secrets: []edit.Secret{{Name: "PASSWORD", Value: []byte("x")}}, Replicate: syncCopies})
	r.must(err)
	if got := r.runOnDisk("read", "volumes", "0", "11"); restored.Node != moved.To || !strings.HasPrefix(r.rows, got) {
		t.Errorf("restored %q on %s, want the volumes on %s", got, restored.Node, moved.To)
	}

	// The first instance has left its standby's copy, and the second its own and its standby's.
	r.awaitHolder(nil, 1)
	r.remove("db")
	p, err := restore.PlanErase(r.ctx, r.c, db)
	r.must(err)
	erased, err := restore.Erase(r.ctx, r.c, p)
	if err != nil || len(erased) != 3 {
		t.Fatalf("erased %+v: %v", erased, err)
	}
	if p, err := restore.PlanErase(r.ctx, r.c, db); verbs.ExitCode(err) != api.ExitNotFound {
		t.Errorf("%+v remains: %v", p, err)
	}
}
