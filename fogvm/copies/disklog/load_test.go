package disklog_test

import (
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/copies/disklog/memfs"
)

func TestStandbyThatPausesNowAndThenStaysInStep(t *testing.T) {
	disklog.SetQueueLimit(t, 256*kib)
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 2, gib)
		g.links[0].speed.Store(mib)
		g.links[1].speed.Store(mib)
		for i := range int64(2000) {
			if i%400 == 0 {
				pausing := g.links[i/400%2]
				pausing.hangs.Store(true)
				time.AfterFunc(400*time.Millisecond, func() { pausing.hangs.Store(false) })
			}
			g.write(i%64*8*kib, 8*kib)
			if links := status(g.log).Links; !links[0].Streaming || !links[1].Streaming {
				t.Fatalf("write %d: %+v", i, links)
			}
		}
		g.expectEqual()
	})
}

// overloadedGroup overwrites the same MiB for 20 s of the faster standby, which is five times too fast for the other.
func overloadedGroup(t *testing.T, watch memfs.Hook) *group {
	g := newGroup(t, 2, gib)
	g.links[0].speed.Store(mib)
	g.links[1].speed.Store(mib / 5)
	g.standbys[1].fs.SetHook(watch)
	for i := range int64(20 * 128) {
		g.write(i%128*8*kib, 8*kib)
	}
	return g
}

func TestSlowStandbyNeitherSetsThePaceNorSwellsItsJournal(t *testing.T) {
	disklog.SetQueueLimit(t, 256*kib)
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		g := overloadedGroup(t, nil)
		if took := time.Since(began); took > 26*time.Second {
			t.Errorf("the writes took %v", took)
		}
		// Its disk has up to 1 MiB. Its journal has the commits of the first seconds, and then the changed MiB.
		if sent, used := g.links[1].sent.Load(), g.standbys[1].fs.Used(); sent < 4*mib || used > 3*mib {
			t.Errorf("the slow standby has got %d KiB, and uses %d", sent/kib, used/kib)
		}
		time.Sleep(time.Minute)
		g.expectEqual()
	})
}

func TestOverwrittenJournalSurvivesAPowerCut(t *testing.T) {
	disklog.SetQueueLimit(t, 256*kib)
	synctest.Test(t, func(t *testing.T) {
		var isArmed atomic.Bool
		var g *group
		g = overloadedGroup(t, func(op memfs.Op) error {
			if op.Name == "write" && !strings.HasSuffix(op.Path, "journal") && isArmed.Swap(false) { // it applies the commit
				g.standbys[1].fs.PowerCut()
			}
			return nil
		})
		isArmed.Store(true)
		time.Sleep(time.Minute)
		if isArmed.Load() {
			t.Fatal("the standby has not caught up")
		}
		g.links[1].cut()
		g.standbys[1].reopen()
		g.standbys[1].expect(g.want)
	})
}

func TestConcurrentWritesDoNotOverflowTheQueue(t *testing.T) {
	disklog.SetQueueLimit(t, 256*kib)
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		g.links[0].hangs.Store(true)
		var writers sync.WaitGroup
		for i := range int64(32) {
			writers.Go(func() {
				if err := g.log.WriteAt(1, noise(1, 32*kib), i*mib); err != nil || !status(g.log).Links[0].Streaming {
					t.Errorf("%v, %+v", err, status(g.log).Links)
				}
			})
		}
		synctest.Wait()
		if !g.log.WriteWouldWait() {
			t.Error("a further write would not wait")
		}
		g.links[0].hangs.Store(false)
		writers.Wait()
	})
}

func TestScatteredWritesRarelyWaitForASync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const writes = 40_000
		g, random := newGroup(t, 0, 16*gib), rand.New(rand.NewPCG(1, 2))
		steps := g.holder.count()
		for range writes {
			check(t, g.log.WriteAt(1, []byte{1}, random.Int64N(4096)*4*mib))
		}
		if syncs, _ := steps("sync", "/"); syncs > writes/200 {
			t.Errorf("%d writes took %d syncs", writes, syncs)
		}
	})
}

func TestAsyncBurstRunsAheadByWhatTheStandbyTakesInTime(t *testing.T) {
	disklog.SetQueueLimit(t, 256*kib)
	for _, c := range []struct {
		mode  rules.Mode
		speed int64
		waits bool
	}{{rules.Async, mib, false}, {rules.Async, 100 * kib, true}, {rules.Sync, mib, true}} {
		synctest.Test(t, func(t *testing.T) {
			g := newGroup(t, 1, gib)
			r := status(g.log).Rule
			r.Chosen.Mode = c.mode
			must(g.log.SetRule(t.Context(), r))
			g.links[0].speed.Store(c.speed)
			burst := func(pieces int64) time.Duration {
				defer time.Sleep(10 * time.Second)
				began := time.Now()
				for i := range pieces {
					g.write(i*8*kib, 8*kib)
					if !status(g.log).Links[0].Streaming {
						t.Fatalf("%+v: the standby is out of step", c)
					}
				}
				return time.Since(began)
			}
			burst(256) // shows the speed
			if took := burst(76); took > 20*time.Millisecond != c.waits {
				t.Errorf("%+v: the burst took %v", c, took)
			}
			g.expectEqual()
		})
	}
}
