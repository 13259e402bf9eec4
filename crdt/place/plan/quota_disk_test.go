package plan_test

import (
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

// newQuotaSwarm runs db with a disk of 2 GiB and volumes of 8 GiB, under a quota of so many GiB.
func newQuotaSwarm(t *testing.T, quota uint64, standbys ...int) *plantest.CopySwarm {
	c := plantest.NewCopySwarm(t, 3)
	c.Quota.Disk = quota << 30
	c.Spec.NameDisk("first")
	c.Hosts[1].Packs["A"] = plan.PackStatus{State: plan.Complete, VolumeBytes: 8 << 30}
	c.Start(standbys...)
	return c
}

// ship makes a release with a new disk. Sizes are in GiB.
func ship(c *plantest.CopySwarm, pack string, disk, volumes uint64) {
	c.Hosts[1].Packs[pack] = plan.PackStatus{State: plan.Complete, VolumeBytes: volumes << 30}
	c.Change(func(s *appspec.Spec) { s.Pack, s.DiskBytes = pack, (disk+volumes)<<30; s.NameDisk(pack) })
	c.Pass(0)
}

// withWeb returns the world with a further instance, which no node has claimed.
func withWeb(c *plantest.CopySwarm, gib uint64) world.World {
	w := c.World()
	w.Instances = append(w.Instances, appspec.Spec{
		ID: "web", Owner: c.Spec.Owner,
		Name: "web", Replicas: 1,
		Phase:     appspec.PhaseRunning,
		DiskBytes: gib << 30,
	})
	return w
}

func expectWeb(c *plantest.CopySwarm, gib uint64, want string) {
	c.T.Helper()
	survey := world.Survey{World: withWeb(c, gib)}
	if got := survey.ExcessOf(survey.World.FindSpec("web"), 0).Why; got != want {
		c.T.Errorf("a new instance of %d GiB: %q, want %q", gib, got, want)
	}
}

func expectSize(c *plantest.CopySwarm, gib uint64) {
	c.T.Helper()
	if got := c.Hosts[1].Out.Claims[0]; got.Disk != gib<<30 || !got.Ready {
		c.T.Fatalf("the claim is %+v, want a ready one of %d GiB", got, gib)
	}
}

func TestVolumesThatASmallerReleaseKeepsCountAgainstTheQuota(t *testing.T) {
	c := newQuotaSwarm(t, 12)
	ship(c, "small", 2, 1)
	c.Expect(0, "n1: running hold")
	expectWeb(c, 2, "")
	expectWeb(c, 3, "over its owner's quota: 12288 MiB of disk allowed, and replicas have 10 GiB; it needs 3 GiB; db keeps 10 GiB, as disks never shrink")

	ship(c, "swapped", 8, 1)
	expectSize(c, 10)
	if got, want := c.Hosts[1].Out.Claims[0].Reason, plan.ReasonChangeRefused+"over its owner's quota: its disk and volumes never shrink, so they would have 16 GiB, and 12 GiB are allowed"; got != want {
		t.Errorf("the reason is %q, want %q", got, want)
	}
	c.Change(func(s *appspec.Spec) { s.Moves = map[int]appspec.Move{0: {ID: "m"}} })
	c.Pass(0)
	c.ExpectMove("failed: first ship a release that fits; the latest is over its owner's quota: its disk and volumes never shrink, so they would have 16 GiB, and 12 GiB are allowed")
	ship(c, "fits", 4, 1)
	expectSize(c, 12)

	ship(c, "without-volumes", 6, 0)
	expectSize(c, 6)
	ship(c, "volumes-return", 6, 1)
	expectSize(c, 6)
}

func TestNoShipCostsALastStandby(t *testing.T) {
	c := newQuotaSwarm(t, 30, 2, 3)
	expectWeb(c, 10, "")
	expectWeb(c, 11, "over its owner's quota: 30720 MiB of disk allowed, and replicas have 10 GiB and their last standbys 10 GiB; it needs 11 GiB")
	for gib, want := range map[uint64]int{10: 1, 11: 2} {
		survey := world.Survey{World: withWeb(c, gib)}
		if got := survey.AllowedStandbys(survey.World.FindSpec("db"), 0); got != want {
			t.Errorf("beside a new instance of %d GiB, db may have %d standbys, want %d", gib, got, want)
		}
	}
	if most, _ := c.World().MostDisk(&c.Spec, 0); most != 15<<30 {
		t.Errorf("a restore may enlarge db to %s, want 15 GiB", wording.FormatGiB(most))
	}
	for _, volumes := range []uint64{14, 80} {
		ship(c, "refused", 2, volumes)
		c.Expect(0, steady)
		expectSize(c, 10)
	}
	ship(c, "fits", 2, 13)
	c.Expect(0, "n1: running hold standbys=2 voters=123")
	expectSize(c, 15)
}

func TestTheReportOfCopiesNamesTheQuota(t *testing.T) {
	c := newQuotaSwarm(t, 19)
	const want = "0 of 2 standbys in step, as its owner's quota of disk allows no more; the death of n1 would lose all its data"
	if r, _ := c.World().CopiesOf(&c.Spec, 0, 0); r.Text != want || !r.OverQuota {
		t.Errorf("the report is %+v, want %q", r, want)
	}
}

func TestAHostThatOverstatesADiskStopsNoOtherReplicaAndNoRelease(t *testing.T) {
	c := newQuotaSwarm(t, 40, 2, 3)
	c.Change(func(s *appspec.Spec) { s.Restart++ })
	w := withWeb(c, 1)
	w.Claims["web"] = []crdt.Claim{{Node: c.Key(3), Instance: "web", Phase: crdt.ClaimRunning, Disk: 1 << 47}}
	survey := world.Survey{World: w}
	if over, standbys := w.Overruns(), survey.AllowedStandbys(w.FindSpec("db"), 0); len(over) > 0 || standbys != 1 {
		t.Errorf("%v are over the quota and db may have %d standbys, want none and 1", over, standbys)
	}
}
