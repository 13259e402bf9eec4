package plan

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
)

// newQuotaSwarm runs db with a disk of 2 GiB and volumes of 8 GiB, under a quota of so many GiB.
func newQuotaSwarm(t *testing.T, quota uint64, standbys ...int) *copySwarm {
	c := newCopySwarm(t, 3)
	c.quota.Disk = quota << 30
	c.spec.NameDisk("first")
	c.hosts[1].packs["A"] = PackStatus{State: Complete, VolumeBytes: 8 << 30}
	c.start(standbys...)
	return c
}

// ship makes a release with a new disk. Sizes are in GiB.
func (c *copySwarm) ship(pack string, disk, volumes uint64) {
	c.hosts[1].packs[pack] = PackStatus{State: Complete, VolumeBytes: volumes << 30}
	c.change(func(s *appspec.Spec) { s.Pack, s.DiskBytes = pack, (disk+volumes)<<30; s.NameDisk(pack) })
	c.pass(0)
}

// withWeb returns the world with a further instance, which no node has claimed.
func (c *copySwarm) withWeb(gib uint64) World {
	w := c.world()
	w.Instances = append(w.Instances, appspec.Spec{
		ID: "web", Owner: c.spec.Owner,
		Name: "web", Replicas: 1,
		Phase:     appspec.PhaseRunning,
		DiskBytes: gib << 30,
	})
	return w
}

func (c *copySwarm) expectWeb(gib uint64, want string) {
	c.t.Helper()
	survey := Survey{World: c.withWeb(gib)}
	if got := survey.excessOf(survey.World.findSpec("web"), 0).why; got != want {
		c.t.Errorf("a new instance of %d GiB: %q, want %q", gib, got, want)
	}
}

func (c *copySwarm) expectSize(gib uint64) {
	c.t.Helper()
	if got := c.hosts[1].out.Claims[0]; got.Disk != gib<<30 || !got.Ready {
		c.t.Fatalf("the claim is %+v, want a ready one of %d GiB", got, gib)
	}
}

func TestVolumesThatASmallerReleaseKeepsCountAgainstTheQuota(t *testing.T) {
	c := newQuotaSwarm(t, 12)
	c.ship("small", 2, 1)
	c.expect(0, "n1: running hold")
	c.expectWeb(2, "")
	c.expectWeb(3, "over its owner's quota: 12288 MiB of disk allowed, and replicas have 10 GiB; it needs 3 GiB; db keeps 10 GiB, as disks never shrink")

	c.ship("swapped", 8, 1)
	c.expectSize(10)
	if got, want := c.hosts[1].out.Claims[0].Reason, reasonChangeRefused+"over its owner's quota: its disk and volumes never shrink, so they would have 16 GiB, and 12 GiB are allowed"; got != want {
		t.Errorf("the reason is %q, want %q", got, want)
	}
	c.change(func(s *appspec.Spec) { s.Moves = map[int]appspec.Move{0: {ID: "m"}} })
	c.pass(0)
	c.expectMove("failed: first ship a release that fits; the latest is over its owner's quota: its disk and volumes never shrink, so they would have 16 GiB, and 12 GiB are allowed")
	c.ship("fits", 4, 1)
	c.expectSize(12)

	c.ship("without-volumes", 6, 0)
	c.expectSize(6)
	c.ship("volumes-return", 6, 1)
	c.expectSize(6)
}

func TestNoShipCostsALastStandby(t *testing.T) {
	c := newQuotaSwarm(t, 30, 2, 3)
	c.expectWeb(10, "")
	c.expectWeb(11, "over its owner's quota: 30720 MiB of disk allowed, and replicas have 10 GiB and their last standbys 10 GiB; it needs 11 GiB")
	for gib, want := range map[uint64]int{10: 1, 11: 2} {
		survey := Survey{World: c.withWeb(gib)}
		if got := survey.allowedStandbys(survey.World.findSpec("db"), 0); got != want {
			t.Errorf("beside a new instance of %d GiB, db may have %d standbys, want %d", gib, got, want)
		}
	}
	if most, _ := c.world().MostDisk(&c.spec, 0); most != 15<<30 {
		t.Errorf("a restore may enlarge db to %s, want 15 GiB", formatGiB(most))
	}
	for _, volumes := range []uint64{14, 80} {
		c.ship("refused", 2, volumes)
		c.expect(0, steady)
		c.expectSize(10)
	}
	c.ship("fits", 2, 13)
	c.expect(0, "n1: running hold standbys=2 voters=123")
	c.expectSize(15)
}

func TestTheReportOfCopiesNamesTheQuota(t *testing.T) {
	c := newQuotaSwarm(t, 19)
	const want = "0 of 2 standbys in step, as its owner's quota of disk allows no more; the death of n1 would lose all its data"
	if r, _ := c.world().CopiesOf(&c.spec, 0, 0); r.Text != want || !r.OverQuota {
		t.Errorf("the report is %+v, want %q", r, want)
	}
}

func TestAHostThatOverstatesADiskStopsNoOtherReplicaAndNoRelease(t *testing.T) {
	c := newQuotaSwarm(t, 40, 2, 3)
	c.change(func(s *appspec.Spec) { s.Restart++ })
	w := c.withWeb(1)
	w.Claims["web"] = []crdt.Claim{{Node: c.key(3), Instance: "web", Phase: crdt.ClaimRunning, Disk: 1 << 47}}
	survey := Survey{World: w}
	if over, standbys := w.Overruns(), survey.allowedStandbys(w.findSpec("db"), 0); len(over) > 0 || standbys != 1 {
		t.Errorf("%v are over the quota and db may have %d standbys, want none and 1", over, standbys)
	}
}
