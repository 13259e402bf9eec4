package disklog_test

import (
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/fogvm/copies/disklog/memfs"
)

// damage changes a disk as a faulty device would.
func (n *node) damage(off int64) {
	f := must(n.fs.Open(n.files.Disks[1], false))
	must(f.WriteAt([]byte("damage"), off))
	check(n.t, f.Sync())
}

// spoil makes a place unreadable until it is written.
func (n *node) spoil(off int64) {
	var written atomic.Bool
	n.fs.SetHook(func(op memfs.Op) error {
		if op.Path != n.files.Disks[1] || off < op.Off || off >= op.Off+op.N {
			return nil
		}
		if op.Name == "write" {
			written.Store(true)
		} else if op.Name == "read" && !written.Load() {
			return syscall.EIO
		}
		return nil
	})
}

// Copies must not differ unnoticed (LINBIT/linstor-server#450, LINBIT/drbd#118).
func TestComparisonRepairsTheDamagedCopy(t *testing.T) {
	for name, c := range map[string]struct {
		standbys int
		harm     func(g *group)
		blocks   uint64
	}{
		"no damage":                 {2, func(g *group) {}, 0},
		"the only standby":          {1, func(g *group) { g.standbys[0].damage(100) }, 1},
		"a hole of a standby":       {2, func(g *group) { g.standbys[1].damage(50 * mib) }, 1},
		"two standbys differently":  {2, func(g *group) { g.standbys[0].damage(100); g.standbys[1].damage(200) }, 2},
		"the holder":                {2, func(g *group) { g.holder.damage(100) }, 1},
		"a hole of the holder":      {2, func(g *group) { g.holder.damage(50 * mib) }, 1},
		"the holder cannot read":    {1, func(g *group) { g.holder.spoil(100) }, 1},
		"a standby cannot read":     {1, func(g *group) { g.standbys[0].spoil(100) }, 1},
		"only one standby can read": {2, func(g *group) { g.holder.spoil(100); g.standbys[0].spoil(100) }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, c.standbys, gib)
				g.commit(0, 100*kib)
				settle()
				c.harm(g)
				check(t, g.log.Compare(t.Context()))
				g.expectEqual()
				if got := status(g.log).Repaired; got != c.blocks*64*kib {
					t.Errorf("%d bytes were repaired, want %d blocks", got, c.blocks)
				}
			})
		})
	}
}

func TestComparisonWaitsForAStandbyThatCouldOutvoteTheHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 2, gib)
		g.commit(0, page)
		g.holder.damage(100)
		g.links[1].cut()
		if g.log.Compare(t.Context()) == nil {
			t.Error("the comparison went on without a standby")
		}
		settle()
		g.standbys[0].expect(g.want)
	})
}

func TestRepairOfTheHolderKeepsAWriteThatCameMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 2, gib)
		g.commit(0, page)
		g.holder.damage(100 * kib) // the standbys agree on zeros, which need no fetch
		g.standbys[0].fs.SetHook(func(op memfs.Op) error {
			if op.Name == "read" && op.Path == "/v/disk" {
				g.standbys[0].fs.SetHook(nil)
				g.write(120*kib, page)
			}
			return nil
		})
		if g.log.Compare(t.Context()) == nil {
			t.Error("the comparison claims to have repaired a block that changed")
		}
		check(t, g.log.Compare(t.Context()))
		g.expectEqual()
	})
}

func TestComparisonFindsNoDamageWhileTheGuestWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 2, gib)
		g.links[0].speed.Store(mib)
		done := run(func() error {
			for i := range int64(100) {
				g.write(i%3*4*mib, page)
				time.Sleep(time.Millisecond)
			}
			return nil
		})
		for len(done) == 0 {
			check(t, g.log.Compare(t.Context()))
		}
		g.expectEqual()
		if status(g.log).Repaired != 0 {
			t.Error("the comparison took a write for damage")
		}
	})
}

func TestBackgroundComparisonBeginsAfterMinutesAndRepeatsEveryWeek(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const extents = 12
		g := newGroup(t, 1, gib)
		for i := range int64(extents) {
			g.standbys[0].damage(i * 4 * mib)
		}
		expectAfter := func(d time.Duration, blocks uint64) {
			t.Helper()
			time.Sleep(d)
			if got := status(g.log).Repaired / (64 * kib); got != blocks {
				t.Fatalf("%d blocks were repaired, want %d", got, blocks)
			}
		}
		expectAfter(4*time.Minute, 0)
		expectAfter(115*time.Second, 6)
		expectAfter(2*time.Minute, extents)
		g.standbys[0].damage(0)
		expectAfter(time.Hour, extents)
		g.links[0].cut() // a week of heartbeats takes too long
		time.Sleep(7 * 24 * time.Hour)
		feed(t, g.log, g.standbys[0])
		time.Sleep(10 * time.Minute)
		g.expectEqual()
	})
}
