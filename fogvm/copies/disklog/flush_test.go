package disklog_test

import (
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/copies/disklog/memfs"
)

func expectWaiting(t *testing.T, done chan error) {
	t.Helper()
	synctest.Wait()
	if len(done) > 0 {
		t.Fatalf("the request did not wait, and returned %v", <-done)
	}
}

// A time-out would make the guest's file system read-only (longhorn#9721, #10656).
func TestFlushWaitsTenMinutesForItsOnlyStandbyWithoutAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		g.links[0].hangs.Store(true)
		g.write(0, page)
		done := run(g.log.Flush)
		time.Sleep(10 * time.Minute)
		expectWaiting(t, done)
		if s := status(g.log); s.Waiting != 10*time.Minute || s.Links[0].Silent != 10*time.Minute || s.Links[0].BehindBytes < page || s.Confirmed.Seq != 0 {
			t.Errorf("the status is %+v", s)
		}
		g.links[0].hangs.Store(false)
		check(t, <-done)
		time.Sleep(time.Minute)
		if s := status(g.log); s.Waiting != 0 || s.Links[0].Silent > time.Second/2 || s.Links[0].BehindBytes != 0 || s.Confirmed != s.Position {
			t.Errorf("the status is %+v", s)
		}
	})
}

func TestWaitingFlushEnds(t *testing.T) {
	for name, c := range map[string]struct {
		do   func(g *group)
		want error
	}{
		"when the standby is dropped": {func(g *group) { must(g.log.SetRule(g.t.Context(), rule(1, g.holder))) }, nil},
		"when waits are refused":      {func(g *group) { g.log.RefuseWaits(true) }, syscall.ENOSPC},
		"when the log closes":         {func(g *group) { check(g.t, g.log.Close()) }, disklog.ErrClosed},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 1, gib)
				g.links[0].cut()
				g.write(0, page)
				done := run(g.log.Flush)
				expectWaiting(t, done)
				c.do(g)
				expectError(t, <-done, c.want)
			})
		})
	}
}

// A guest that fills the queue within a second cannot know yet that the standby hangs.
func TestHungStandbyStallsOnlyABurstWhileAnotherIsInStep(t *testing.T) {
	disklog.SetQueueLimit(t, 256*kib)
	for pause, most := range map[time.Duration]time.Duration{200 * time.Millisecond: 10 * time.Millisecond, 0: 1100 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			g := newGroup(t, 2, gib)
			g.links[0].hangs.Store(true)
			var waited time.Duration
			for i := range int64(64) {
				time.Sleep(pause)
				began := time.Now()
				g.commit(i%8*mib, 32*kib)
				waited += time.Since(began)
			}
			if link := status(g.log).Links[0]; waited > most || link.Streaming {
				t.Errorf("the guest waited %v, and the link is %+v", waited, link)
			}
			g.links[0].hangs.Store(false)
			g.expectEqual()
			if sent := g.links[0].sent.Load(); sent > mib {
				t.Errorf("the standby got %d bytes, although the writes overlap", sent)
			}
		})
	}
}

func TestGuestSlowsDownToItsOnlyStandby(t *testing.T) {
	disklog.SetQueueLimit(t, 256*kib)
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		g.links[0].speed.Store(mib)
		began := time.Now()
		for i := range int64(64) {
			g.write(i*32*kib, 32*kib)
			if !status(g.log).Links[0].Streaming {
				t.Fatal("the standby fell out of the log")
			}
		}
		if took := time.Since(began); took < 3*time.Second/2 || took > 2*time.Second {
			t.Errorf("2 MiB took %v at 1 MiB/s", took)
		}
		g.expectEqual()
	})
}

func TestAsyncFlushWaitsOnlyForOverdueFlushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		async := rule(1, g.holder, g.standbys...)
		async.Chosen.Mode = rules.Async
		must(g.log.SetRule(t.Context(), async))
		g.links[0].hangs.Store(true)
		g.commit(0, page)
		time.Sleep(disklog.AsyncLag)
		g.commit(0, page)
		time.Sleep(time.Millisecond)
		done := run(g.log.Flush)
		expectWaiting(t, done)
		if status(g.log).Kept.Seq != 0 {
			t.Error("the floor covers writes that no standby has")
		}
		g.links[0].hangs.Store(false)
		check(t, <-done)
	})
}

func TestCommitCostsOneSyncOnEachNodeAtTheSameTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		g.commit(0, page)
		onHolder, onStandby := g.holder.count(), g.standbys[0].count()
		used, sent := g.standbys[0].fs.Used(), g.links[0].sent.Load()
		for range 20 {
			g.commit(0, page)
		}
		holderSyncs, _ := onHolder("sync", "/")
		standbySyncs, _ := onStandby("sync", "/")
		if holderSyncs != 20 || standbySyncs != 20 || g.standbys[0].fs.Used() != used {
			t.Errorf("20 commits took %d and %d syncs, and %d new bytes on the standby", holderSyncs, standbySyncs, g.standbys[0].fs.Used()-used)
		}
		if sent = g.links[0].sent.Load() - sent; sent > 20*page*102/100 {
			t.Errorf("%d bytes were sent for %d", sent, 20*page)
		}
		slowSync := func(op memfs.Op) error {
			if op.Name == "sync" {
				time.Sleep(time.Second)
			}
			return nil
		}
		g.holder.fs.SetHook(slowSync)
		g.standbys[0].fs.SetHook(slowSync)
		began := time.Now()
		g.commit(0, page)
		if time.Since(began) != time.Second {
			t.Errorf("the commit took %v with syncs of one second", time.Since(began))
		}
	})
}

func TestSlowerStandbyGetsSeveralCommitsAtOnceUntilItIsNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 2, gib)
		for i, standby := range g.standbys {
			standby.fs.SetHook(func(op memfs.Op) error {
				if op.Name == "sync" {
					time.Sleep(time.Duration(i+2) * time.Millisecond / 2)
				}
				return nil
			})
		}
		commit := func(count int) time.Duration {
			began := time.Now()
			for range count {
				g.commit(0, page)
			}
			return time.Since(began)
		}
		sent := g.links[1].writes.Load()
		if took := commit(100); took != 100*time.Millisecond {
			t.Errorf("100 commits took %v, with a standby that needs 1 ms for each", took)
		}
		if sent = g.links[1].writes.Load() - sent; sent > 15 {
			t.Errorf("the slower standby got them in %d pieces", sent)
		}
		g.links[0].hangs.Store(true)
		if took := commit(100); took > 165*time.Millisecond {
			t.Errorf("without the faster standby, they took %v; the other one needs 1.5 ms for each", took)
		}
		g.links[0].hangs.Store(false)
		g.expectEqual()
	})
}

func TestFailedSyncOfTheHolderIsNeverRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		g.commit(0, page)
		check(t, g.log.WriteAt(1, noise(99, page), page))
		g.holder.fs.SetHook(func(op memfs.Op) error {
			if op.Name != "sync" {
				return nil
			}
			g.holder.fs.SetHook(nil)
			return syscall.ENOSPC
		})
		for _, err := range []error{g.log.Flush(), g.log.Flush(), g.log.WriteAt(1, zeroPage, 0), g.log.Close()} {
			if !errors.Is(err, syscall.EIO) || errors.Is(err, syscall.ENOSPC) {
				t.Errorf("the error is %v, want EIO", err)
			}
		}
		g.links[0].cut()
		g.holder.reopen()
		g.holder.expect(g.want) // without the write that only the cache had
		expectError(t, errorOf(g.holder.Lead(rule(1, g.holder))), disklog.ErrUnclean)
		g.log = must(g.holder.Lead(rule(2, g.holder)))
		feed(t, g.log, g.standbys[0])
		g.expectEqual()
	})
}

func TestFullHolderRefusesAWriteAndStaysEqualToItsStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		g.commit(0, page)
		g.holder.fs.SetCapacity(g.holder.fs.Used() + 2*page)
		expectError(t, g.log.WriteAt(1, noise(99, 8*page), 0), syscall.ENOSPC)
		check(t, g.log.Flush())
		synctest.Wait()
		g.standbys[0].expect(g.holder.image())
		g.holder.fs.SetCapacity(0)
		g.commit(0, 8*page)
		g.expectEqual()
	})
}

func TestLaterEpochBeginsInPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		g.commit(0, mib)
		takingOver := rule(1, g.holder, g.standbys...)
		takingOver.Epoch = 2
		s := must(g.log.SetRule(t.Context(), takingOver))
		if s.Position != (rules.Position{Epoch: 2}) || len(s.Acks)+len(s.Links) > 0 || <-g.links[0].sender == nil || g.holder.State().SealedAt != 2 {
			t.Errorf("the status is %+v", s)
		}
		g.links[0].cut()
		g.write(8*mib, page)
		done, link := run(g.log.Flush), feed(t, g.log, g.standbys[0])
		expectWaiting(t, done)
		must(g.log.SetRule(t.Context(), rule(2, g.holder, g.standbys...)))
		check(t, <-done)
		expectError(t, errorOf(g.log.SetRule(t.Context(), rule(1, g.holder))), disklog.ErrSealed)
		g.expectEqual()
		if link.sent.Load() > 2*page {
			t.Errorf("%d bytes were sent for one page", link.sent.Load())
		}
	})
}

func TestRequestsOutsideADiskAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newGroup(t, 0, mib).log
		for _, err := range []error{
			l.WriteAt(1, zeroPage, mib-1), l.WriteAt(2, zeroPage, 0), l.ReadAt(0, make([]byte, 1), -1),
			l.Zero(0, 1, 1<<63-1), l.Zero(0, 1, -1), l.Grow(0, mib-1), l.Grow(0, 1<<60),
		} {
			expectError(t, err, syscall.EINVAL)
		}
	})
}
