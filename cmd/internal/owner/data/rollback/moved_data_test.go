package rollback

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestOlderDiskIsNotChosenWhileAFormerHolderIsSilent(t *testing.T) {
	for verb, run := range map[string]func(*shiptest.Holder) (Reverted, error){
		"rollback": func(h *shiptest.Holder) (Reverted, error) {
			return ToPack(h.Ctx, h.Client, PackRequest{Instance: h.Now()})
		},
		"disk restore": func(h *shiptest.Holder) (Reverted, error) {
			return RestoreDisk(h.Ctx, h.Client, DiskRestoreRequest{Instance: h.Now()})
		},
	} {
		for name, tt := range map[string]struct {
			tookOver time.Duration // hours ago; the disk was set aside 5 hours ago
			want     string
		}{"the replica was away since": {2, "does not answer: b"}, "the replica has stayed since": {7, ""}} {
			t.Run(verb+"/"+name, func(t *testing.T) {
				h := shiptest.NewHolder(t)
				h.Dead.Store(h.B.Key, true)
				h.Happened(tt.tookOver, plan.TookOver)
				_, err := run(h)
				h.WantError(err, tt.want)
				if err != nil {
					_, err = RestoreDisk(h.Ctx, h.Client, DiskRestoreRequest{Instance: h.Now(), Disk: "first"})
					h.WantError(err, "")
				}
			})
		}
	}
}

func TestAMissingDiskIsRefusedOnlyWhileAFormerHostIsSilent(t *testing.T) {
	h := shiptest.NewHolder(t)
	h.Dead.Store(h.B.Key, true)
	h.WantError(refuseDiskElsewhere(h.Ctx, h.Client, h.Now(), 1, "gone"), "")
	h.Past.Store([]history.PastEvent{{Time: *shiptest.HoursAgo(1), Instance: h.ID, Owner: h.Spec().Owner, Before: []stmt.Key{h.B.Key}, After: []stmt.Key{h.A.Key}}})
	err := refuseDiskElsewhere(h.Ctx, h.Client, h.Now(), 1, "gone")
	h.WantError(err, "does not answer: b")
	if _, hints, _ := client.Explain(err); len(hints) != 2 || !strings.HasSuffix(hints[1].String(), "form rollback db --release 1 --keep-disk") {
		t.Errorf("the hints are %q", hints)
	}
}

func TestOlderDiskIsNotChosenIfAFormerHolderHasALaterOne(t *testing.T) {
	h := shiptest.NewHolder(t)
	disks, err := Disks(h.Ctx, h.Client, h.Now())
	must(t, err)
	disks.Silent = nil
	disks.Disks = append(disks.Disks, client.NodeDisk{Node: h.B.Key, Name: "later", State: api.DiskAside, Pack: clienttest.SomePack, Since: shiptest.HoursAgo(1)})
	_, err = restoreDisk(h.Ctx, h.Client, DiskRestoreRequest{Instance: h.Now()}, disks)
	h.WantError(err, "the latest disk of db/0 stayed on b")
}

func TestNoMoveToADiskIsAdvisedWhileAFormerHolderIsSilent(t *testing.T) {
	h := shiptest.NewHolder(t)
	h.Dead.Store(h.B.Key, true)
	left := client.NodeDisk{Node: stmt.KeyOf(clienttest.Key(11)), Name: "first", State: api.DiskAside, Pack: h.FirstPack, Since: shiptest.HoursAgo(1)}
	here := client.NodeDisk{Node: h.A.Key, Disk: left.Disk}
	here.Since = shiptest.HoursAgo(5)
	const want = "a later disk of db/0 may be on a node that does not answer: b"
	for _, disks := range []client.DiskSurvey{{Disks: []client.NodeDisk{left}}, {Disks: []client.NodeDisk{left, here}}} {
		h.WantError(checkEarlierRelease(h.Ctx, h.Client, h.Now(), Step{Pack: h.FirstPack, Disks: DisksReturn, disk: left}, disks), want)
		_, err := restoreDisk(h.Ctx, h.Client, DiskRestoreRequest{Instance: h.Now()}, disks)
		h.WantError(err, want)
	}
}
