package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	verbs "github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testwait"
	"github.com/formthefog/formation/store"
)

// shipSizes ships a pack with a disk and a volume of so many GiB.
func (r *dataRig) shipSizes(request verbs.ShipRequest, disk, volume uint64) verbs.Shipment {
	r.t.Helper()
	r.must(r.cfg.Store.Use(r.ctx, func(s *store.Store) error {
		root, err := s.Pack(r.ctx, r.pack)
		r.must(err)
		root.Run.DiskBytes, root.Run.Volumes[0].Bytes = disk<<30, volume<<30
		request.Pack, err = s.PutPack(r.ctx, *root, r.key)
		return err
	}))
	done, err := r.c.Ship(r.ctx, request)
	r.must(err)
	return done
}

// waitForDiskUsage waits until every node counts so many GiB against the owner's quota.
func (r *dataRig) waitForDiskUsage(gib uint64) {
	r.t.Helper()
	for _, p := range r.procs {
		testwait.UntilNil(r.t, time.Minute, fmt.Sprintf("a usage of %d GiB", gib), func() error {
			members, err := p.local.Members(r.ctx)
			if err == nil && !slices.ContainsFunc(members, func(m api.Member) bool { return m.Key == stmt.KeyOf(r.key) && m.Usage.Disk == gib<<30 }) {
				err = fmt.Errorf("%+v", members)
			}
			return err
		})
	}
}

func TestTheQuotaCountsVolumesAtTheSizeThatTheyKeep(t *testing.T) {
	r := newDataRig(t)
	_, err := r.procs[0].local.AdmitMember(r.ctx, stmt.KeyOf(r.key), api.AdmitRequest{Quota: api.Quota{Disk: 7 << 30}})
	r.must(err)
	db := verbs.ShipRequest{Name: "db"}
	for _, volume := range []uint64{4, 1} {
		done := r.shipSizes(db, 1, volume)
		r.must(r.c.WaitReady(r.ctx, done.ID, verbs.Ready{Pack: done.Plan.Pack.String()}))
	}
	r.write("db", 5)
	r.waitForDiskUsage(5)

	r.shipSizes(verbs.ShipRequest{Name: "large"}, 1, 2)
	r.waitForCode("large", codes.OverQuota)
	r.remove("large")

	if _, err := r.restore(r.ctx, r.backUp(false), verbs.RestoreTarget{Name: "copy"}); err == nil || !strings.Contains(err.Error(), "quota") {
		t.Errorf("a restore of 5 GiB, of which its pack asks for 2: %v", err)
	}
	r.remove("copy")

	done := r.shipSizes(verbs.ShipRequest{Name: "small", Settings: verbs.Settings{Replicate: syncCopies}}, 1, 1)
	if !slices.ContainsFunc(done.Plan.Notices, func(e progress.Event) bool { return strings.Contains(e.Text, "small will have no standby") }) {
		t.Errorf("a ship without room for a copy says %+v", done.Plan.Notices)
	}
	r.remove("small")

	r.shipSizes(db, 4, 1)
	r.waitForCode("db", codes.ChangeRefused)
	r.waitForDiskUsage(5)
	done = r.shipSizes(db, 3, 1)
	r.must(r.c.WaitReady(r.ctx, done.ID, verbs.Ready{Pack: done.Plan.Pack.String()}))
	r.waitForDiskUsage(7)
	r.hasRows("db", 5)
}
