package main

import (
	"bytes"
	"context"
	"slices"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
)

func TestCheckpointsAndBackupsOfSeveralReplicasHaveTheDataOnTheirDisks(t *testing.T) {
	r := newDataRig(t)
	r.pack = r.packWith("")
	shipped, err := ship.Run(r.ctx, r.c, ship.Request{Pack: r.pack, Name: "db", Replicas: 2})
	r.must(err)
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: r.pack.String(), All: true}))
	r.edit("db", "saved")
	r.must(lifecycle.Restart(r.ctx, r.c, r.instance("db"))) // a fake VM sees the edit at its start
	r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: r.pack.String(), All: true}))
	r.waitFor("db", "a replica with data", func(i api.Instance) bool { return slices.ContainsFunc(i.Replicas, appinfo.HasWrittenData) })

	if r.leavesOut(func(ctx context.Context) error { return r.checkpoint(ctx, "one") }) {
		t.Error("the checkpoint leaves the disks out")
	}
	r.edit("db", "later")
	r.must(r.returnTo(r.ctx, "one", checkpoints.ScopeUsual))
	r.runs("db", r.pack, "saved")

	var file bytes.Buffer
	_, err = backups.Create(r.ctx, r.c, backups.Request{Instance: verbs.Ref{Name: "db", Slot: 0}, To: &file})
	r.must(err)
	_, err = backups.SetSchedule(r.ctx, r.c, r.instance("db"), nightly)
	r.must(err)
	r.edit("db", "scheduled")
	made, err := backups.RunNow(r.ctx, r.c, r.instance("db"), 0, false)
	r.must(err)

	_, err = r.restore(r.ctx, file.Bytes(), restore.Target{})
	r.must(err)
	r.runs("db", r.pack, "saved")
	r.must(r.restoreScheduled(r.listBackups(), made[0].Requested))
	r.runs("db", r.pack, "scheduled")
}
