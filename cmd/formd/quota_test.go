package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
)

// packOfSize returns a pack with a disk and a volume of so many GiB.
func (r *dataRig) packOfSize(disk, volume uint64) (id cid.Cid) {
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, r.pack)
		r.must(err)
		root.Run.DiskBytes, root.Run.Volumes[0].Bytes = disk<<30, volume<<30
		id, err = s.PutPack(r.ctx, *root, r.key)
		return err
	}))
	return id
}

func (r *dataRig) shipSizes(request ship.Request, disk, volume uint64) ship.Result {
	r.t.Helper()
	request.Pack = r.packOfSize(disk, volume)
	done, err := ship.Run(r.ctx, r.c, request)
	r.must(err)
	return done
}

// setDiskQuota returns when every node knows the quota.
func (r *dataRig) setDiskQuota(gib uint64) {
	_, err := r.procs[0].local.AdmitMember(r.ctx, stmt.KeyOf(r.key), api.AdmitRequest{Quota: api.Quota{Disk: gib << 30}})
	r.must(err)
	r.waitForOwner(fmt.Sprintf("a quota of %d GiB", gib), func(m api.Member) bool { return m.Quota.Disk == gib<<30 })
}

// waitForDiskUsage waits until every node counts so many GiB against the owner's quota.
func (r *dataRig) waitForDiskUsage(gib uint64) {
	r.t.Helper()
	r.waitForOwner(fmt.Sprintf("a usage of %d GiB", gib), func(m api.Member) bool { return m.Usage.Disk == gib<<30 })
}

func (r *dataRig) waitForOwner(what string, has func(api.Member) bool) {
	r.t.Helper()
	for _, p := range r.procs {
		testwait.UntilNil(r.t, time.Minute, what, func() error {
			members, err := p.local.Members(r.ctx)
			if err == nil && !slices.ContainsFunc(members, func(m api.Member) bool { return m.Key == stmt.KeyOf(r.key) && has(m) }) {
				err = fmt.Errorf("%+v", members)
			}
			return err
		})
	}
}

func TestTheQuotaCountsVolumesAtTheSizeThatTheyKeep(t *testing.T) {
	r := newDataRig(t)
	r.setDiskQuota(7)
	db := ship.Request{Name: "db"}
	for _, volume := range []uint64{4, 1} {
		done := r.shipSizes(db, 1, volume)
		r.must(await.Ready(r.ctx, r.c, done.ID, await.Release{Pack: done.Plan.Pack.String()}))
	}
	r.write("db", 5)
	r.waitForDiskUsage(5)

	r.shipSizes(ship.Request{Name: "large"}, 1, 2)
	r.waitForCode("large", codes.OverQuota)
	r.remove("large")

	if _, err := r.restore(r.ctx, r.backUp(false), restore.Target{Name: "copy"}); err == nil || !strings.Contains(err.Error(), "quota") {
		t.Errorf("a restore of 5 GiB, of which its pack asks for 2: %v", err)
	}
	r.remove("copy")

	done := r.shipSizes(ship.Request{Name: "small", Replicate: syncCopies}, 1, 1)
	if !slices.ContainsFunc(done.Plan.Notices, func(e progress.Event) bool { return strings.Contains(e.Text, "small will have no standby") }) {
		t.Errorf("a ship without room for a copy says %+v", done.Plan.Notices)
	}
	r.remove("small")

	r.shipSizes(db, 4, 1)
	r.waitForCode("db", codes.ChangeRefused)
	r.waitForDiskUsage(5)
	done = r.shipSizes(db, 3, 1)
	r.must(await.Ready(r.ctx, r.c, done.ID, await.Release{Pack: done.Plan.Pack.String()}))
	r.waitForDiskUsage(7)
	r.hasRows("db", 5)
}

func TestAReplicaMovesAndSurvivesItsNodeAfterTheQuotaHasRefusedItsRelease(t *testing.T) {
	for name, tt := range map[string]struct{ disk, volume uint64 }{"a larger volume": {1, 4}, "swapped sizes": {3, 1}} {
		t.Run(name, func(t *testing.T) {
			r := newCopiesRig(t)
			serves := r.shipSizes(ship.Request{Name: "db"}, 1, 3)
			r.must(await.Ready(r.ctx, r.c, serves.ID, await.Release{Pack: serves.Plan.Pack.String()}))
			first := r.awaitHolder(nil, 1)
			r.addRow("before")

			tooLarge := ship.Request{Name: "db", Pack: r.packOfSize(tt.disk, tt.volume)}
			early, err := ship.NewPlan(r.ctx, r.c, tooLarge)
			r.must(err)
			r.setDiskQuota(8)
			r.procs = append(r.procs, newProc(t, "--join", r.procs[0].ticket(), "--takeover-delay", "1s").start())
			r.waitForDiskUsage(8)
			if _, err := ship.NewPlan(r.ctx, r.c, tooLarge); !errors.Is(err, verbs.ErrUnchanged) {
				t.Errorf("a plan beyond the quota: %v", err)
			}
			_, err = ship.Apply(r.ctx, r.c, early)
			r.must(err)
			r.waitForCode("db", codes.Undone)

			r.awaitHolder(nil, 1)
			_, err = move.Run(r.ctx, r.c, move.Request{Instance: r.instance("db"), Replica: verbs.Ref{Slot: -1}, Wait: true})
			r.must(err)
			second := r.awaitHolder(first, 1)
			r.addRow("moved")

			r.use(first)
			testwait.Until(t, time.Minute, "a standby that would take over", func() bool {
				p, _ := r.instance("db").ProtectionOf(0)
				return p.Holder == second.key && p.Automatic
			})
			second.kill()
			third := r.awaitHolder(second, 1)
			r.addRow("taken over")
			for _, replica := range r.instance("db").Replicas {
				if replica.Node == third.key && (replica.DiskBytes != 4<<30 || replica.Pack != serves.Plan.Pack.String()) {
					t.Errorf("the new holder runs %+v, want the previous release with 4 GiB", replica)
				}
			}
		})
	}
}

func TestAShipDoesNotTakeTheVolumesOfASilentNodeForItsDisk(t *testing.T) {
	r := newCopiesRig(t)
	holder := r.awaitHolder(nil, 1)
	r.use(r.otherThan(holder))
	r.awaitHolder(nil, 1)
	holder.kill()
	_, err := ship.NewPlan(r.ctx, r.c, ship.Request{Name: "db", Pack: r.packOfSize(1, 2)})
	r.must(err)
}

func TestTheDiskInUseIsTheWayBackFromAReleaseThatTheQuotaRefuses(t *testing.T) {
	r := newDataRig(t)
	r.shipWithRows(ship.Settings{})
	r.edit("db", "saved")
	spec, err := r.c.VerifiedSpec(r.ctx, r.instance("db").ID)
	r.must(err)
	back := rollback.DiskRestoreRequest{Instance: r.instance("db"), Disk: appspec.Incarnation(&spec, spec.Pack), Wait: true}
	if _, err := rollback.RestoreDisk(r.ctx, r.c, back); verbs.ExitCode(err) != api.ExitUsage {
		t.Errorf("the restore of the spec's own disk: %v", err)
	}
	r.setDiskQuota(3)
	r.shipSizes(ship.Request{Name: "db", NewDisk: true, NoRollback: true}, 1, 4)
	r.waitForCode("db", codes.OverQuota)

	back.Instance = r.instance("db")
	_, err = rollback.RestoreDisk(r.ctx, r.c, back)
	r.must(err)
	r.runs("db", r.pack, "saved")
	r.hasRows("db", 5)
}
