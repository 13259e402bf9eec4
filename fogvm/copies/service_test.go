package copies_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/copies/disklog/memfs"
)

// withThree runs a test in which a holds data with the value 1, and b and c are its standbys.
func withThree(t *testing.T, mode rules.Mode, test func(s *swarm, a, b, c *node)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSwarm(t, 3)
		a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
		w := a.wantToHold(b, c)
		w.Mode = mode
		a.found(w)
		a.commit(1)
		test(s, a, b, c)
	})
}

func withTwo(t *testing.T, mode rules.Mode, test func(s *swarm, a, b *node)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSwarm(t, 2)
		a, b := s.nodes[0], s.nodes[1]
		w := a.wantToHold(b)
		w.Mode = mode
		a.found(w)
		a.commit(1)
		test(s, a, b)
	})
}

func TestTheRoleGoesRoundThroughPowerCuts(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, _, _, _ *node) {
		for turn := range 6 {
			old, next, third := s.nodes[turn%3], s.nodes[(turn+1)%3], s.nodes[(turn+2)%3]
			old.commit(byte(10 + turn))
			old.powerOff()
			time.Sleep(10 * time.Second) // the plan's takeover delay
			w := next.wantToHold(old, third)
			next.set(w)
			if took := next.boot(); took > 800*time.Millisecond {
				t.Errorf("the takeover took %s", took)
			}
			next.expect(byte(10 + turn))
			if listed := next.status().Record.Standbys; len(listed) != 1 {
				t.Errorf("the first record lists %v, want the third node", listed)
			}
			old.start()
			next.awaitRecord(w)
			if len(old.saved) > 0 {
				t.Error("a returning holder has saved a copy that has no confirmed write of its own")
			}
		}
	})
}

// A reboot must not rebuild a whole copy (longhorn#1940, #10997).
func TestAReturningNodeGetsOnlyWhatDiffers(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		_, vm := a.current()
		s.must(vm.WriteAt(1, slices.Repeat(page(7), 2048), pageSize))
		a.commit(2)
		a.powerOff()
		w := b.wantToHold(a, c)
		b.set(w)
		b.boot()
		b.commit(3)
		before := s.sentBytes()
		a.start()
		b.awaitRecord(w)
		if sent := s.sentBytes() - before; sent > 200<<10 {
			t.Errorf("%d KiB were sent for one page", sent>>10)
		}
	})
}

func TestAHungStandbyStallsNothingWithThreeCopies(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		s.isolate(b, true)
		for i := range 20 {
			if took := a.commit(byte(i)); took > 200*time.Millisecond {
				t.Fatalf("a flush took %s", took)
			}
			time.Sleep(250 * time.Millisecond)
		}
		if got := a.status(); len(got.Record.Standbys) != 1 || got.Peers[0].State == copies.InStep || got.Peers[1].State != copies.InStep {
			t.Errorf("the status is %+v", got)
		}
		s.isolate(b, false)
		a.awaitRecord(a.wantToHold(b, c))
	})
}

func TestAHolderGoesOnWithoutItsOnlyStandby(t *testing.T) {
	withTwo(t, rules.Sync, func(s *swarm, a, b *node) {
		time.Sleep(5 * time.Second)
		s.isolate(b, true)
		if took := a.commit(2); took < time.Second || took > 3*time.Second {
			t.Errorf("the flush took %s", took)
		}
	})
}

func TestAHolderOutlastsNodesThatStopInOrder(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		for i, n := range []*node{b, c} {
			n.service.SayGoodbye(s.t.Context(), false)
			n.stopService()
			if took := a.commit(byte(i)); took > 100*time.Millisecond {
				t.Errorf("after %s has stopped, a flush took %s", n.name, took)
			}
		}
		b.start()
		c.start()
		a.awaitRecord(a.wantToHold(b, c))
	})
}

func TestStandbysStayWhileTheWholeSwarmShutsDown(t *testing.T) {
	withThree(t, rules.Strict, func(s *swarm, a, b, c *node) {
		a.service.SayGoodbye(s.t.Context(), true)
		stopped := make(chan struct{}, 2)
		for _, n := range []*node{b, c} {
			go func() {
				n.service.SayGoodbye(s.t.Context(), true)
				n.stopService()
				stopped <- struct{}{}
			}()
		}
		s.never(30*time.Second, "a standby has stopped before the VM", func() bool { return len(stopped) > 0 })
		a.commit(2)
		s.must(a.shutDown())
		s.until(time.Second, "the standbys to stop", func() bool { return len(stopped) == 2 })
		a.powerOff()
		b.start()
		c.start()
		b.set(b.wantToHold(a, c))
		b.boot()
		b.expect(2)
	})
}

func TestStrictWaitsForAStandbyWithoutAnError(t *testing.T) {
	withTwo(t, rules.Strict, func(s *swarm, a, b *node) {
		b.powerOff()
		flushed := a.beginCommit(2)
		s.never(10*time.Minute, "the flush ended", func() bool { return len(flushed) > 0 })
		b.start()
		s.until(time.Minute, "the flush", func() bool { return len(flushed) > 0 })
		s.must(<-flushed)
	})
}

// An app may save its data only when it stops, and the owner may undo the deletion.
func TestTheVMOfADeletedInstanceCanFlushWhileItShutsDown(t *testing.T) {
	withThree(t, rules.Strict, func(s *swarm, a, b, c *node) {
		deleted := copies.Want{ID: replica, Owner: "owner", Deleted: true}
		b.set(deleted)
		c.set(deleted)
		s.until(time.Minute, "the standbys to leave", func() bool { return b.status().Record.IsZero() && c.status().Record.IsZero() })
		a.set(deleted)
		if took := a.commit(2); took > time.Second {
			t.Errorf("the flush took %v", took)
		}
		s.must(a.shutDown())
		s.until(time.Minute, "the holder to leave", func() bool { return a.status().Record.IsZero() })
	})
}

// A full host must not leave the volume faulted (longhorn#10718).
func TestAFullStandbyLeavesTheRecordAndReturns(t *testing.T) {
	withTwo(t, rules.Sync, func(s *swarm, a, b *node) {
		b.disk.SetCapacity(b.disk.Used())
		_, vm := a.current()
		s.must(vm.WriteAt(1, slices.Repeat(page(7), 1024), pageSize))
		a.commit(2)
		a.awaitRecord(a.wantToHold())
		b.disk.SetCapacity(0)
		a.awaitRecord(a.wantToHold(b))
	})
}

func TestACutOffHolderConfirmsNothingAndThenFollows(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		s.isolate(a, true)
		flushed := a.beginCommit(2)
		w := b.wantToHold(a, c)
		b.set(w)
		b.boot()
		b.expect(1)
		b.commit(3)
		s.isolate(a, false)
		b.awaitRecord(w)
		if err := <-flushed; err == nil || !a.hasEvent(copies.Deposed) || a.boots() {
			t.Errorf("the former holder's flush ended with %v; its status is %+v", err, a.status())
		}
	})
}

func TestACandidateDoesNotDisturbAHolderThatAnswers(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		epoch := a.status().Record.Epoch
		s.mu.Lock()
		s.cut[[2]*node{b, a}] = true // only the third node can ask the holder
		s.mu.Unlock()
		b.set(b.wantToHold(a, c))
		s.never(time.Minute, "the candidate has started", b.boots)
		a.commit(2)
		if a.status().Record.Epoch != epoch {
			t.Error("the holder needed a new epoch")
		}
	})
}

// The holder wrote alone and stopped. Its standby must not erase that (superfly/litefs#282).
func TestAStaleStandbyWaits(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		w := a.wantToHold(b, c)
		w.Standbys = keysOf(b)
		a.set(w)
		a.awaitRecord(w)
		b.powerOff()
		a.commit(2)
		a.powerOff()
		b.start()
		b.set(b.wantToHold(a, c))
		s.never(5*time.Minute, "the stale standby has started", b.boots)
		if got := b.status(); !slices.Equal(got.Missing, keysOf(a)) || !got.NeedsOwner {
			t.Errorf("the status is %+v", got)
		}
		a.start()
		b.boot()
		b.expect(2)
	})
}

// After a power cut of all nodes, any of them may come first (longhorn#8659, #7714).
func TestAnyNodeStartsWithAllWritesAfterACutOfAll(t *testing.T) {
	for first := range 3 {
		t.Run(string(rune('A'+first)), func(t *testing.T) {
			withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
				s.isolate(c, true)
				a.commit(2)
				for _, n := range s.nodes {
					n.powerOff()
				}
				s.isolate(c, false)
				n := s.nodes[first]
				n.start()
				n.set(n.wantToHold(s.nodes[(first+1)%3], s.nodes[(first+2)%3]))
				s.never(time.Minute, "one node has started alone", n.boots)
				s.nodes[(first+1)%3].start()
				n.boot()
				n.expect(2)
			})
		})
	}
}

// An empty copy at a known address does not count (longhorn#9216).
func TestANodeThatLostItsDiskCountsForNothing(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		for _, n := range s.nodes {
			n.powerOff()
		}
		a.disk = memfs.New(9)
		a.start()
		b.start()
		w := a.wantToHold(b, c)
		a.set(w)
		s.never(5*time.Minute, "the empty holder has started", a.boots)
		c.start()
		a.boot()
		a.expect(1)
		a.awaitRecord(w)
	})
}

func TestAWipedHolderFindsTheOlderCopyOfAStandbyThatItHadDropped(t *testing.T) {
	withTwo(t, rules.Sync, func(s *swarm, a, b *node) {
		b.powerOff()
		_, vm := a.current()
		s.must(vm.WriteAt(1, slices.Repeat(page(2), 1024), 0))
		a.commit(2)
		a.stopService()
		a.speed = 1 << 20 // so that b is still behind when a dies
		a.start()
		w := a.wantToHold(b)
		a.set(w)
		b.start()
		s.until(time.Minute, "the standby knows that it was dropped", func() bool { return len(b.status().Record.Standbys) == 0 })
		a.powerOff()
		a.disk = memfs.New(9)
		a.start()
		a.set(w)
		s.never(time.Minute, "the empty holder has started by itself", a.boots)
		if got := a.status(); !got.NeedsOwner {
			t.Fatalf("the status is %+v", got)
		}
		w.Override = rules.Override{Era: 1, After: b.status().Record.Epoch, AcceptLoss: true}
		a.set(w)
		a.boot()
		a.expect(1)
	})
}

func TestACopiedDataFolderCountsOnlyForItsOwner(t *testing.T) {
	withTwo(t, rules.Sync, func(s *swarm, a, b *node) {
		s.must(a.shutDown())
		a.powerOff()
		b.powerOff()
		marker, err := disklog.ReadFile(a.disk, "/votes/marker")
		s.must(err)
		s.must(disklog.WriteFile(a.disk, "/votes/marker", marker)) // another file with the same content
		a.start()
		w := a.wantToHold(b)
		a.set(w)
		s.never(time.Minute, "the copied folder has started by itself", a.boots)
		w.Override = rules.Override{Era: 1, After: a.status().Record.Epoch, AcceptLoss: true}
		a.set(w)
		a.boot()
		a.expect(1)
		b.start()
		a.awaitRecord(w)
	})
}

func TestANodeThatNoHolderHasChosenGetsNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSwarm(t, 3)
		a, b, stranger := s.nodes[0], s.nodes[1], s.nodes[2]
		a.found(a.wantToHold(b))
		a.commit(1)
		a.powerOff()
		w := stranger.wantToHold(a, b)
		w.Override = rules.Override{Era: 1, After: b.status().Record.Epoch, AcceptLoss: true}
		stranger.set(w)
		s.never(time.Minute, "the stranger has got the data", func() bool { return stranger.boots() || stranger.hasFile("/data/volumes") })
		stranger.powerOff()
		a.start()
		a.set(a.wantToHold(b))
		a.boot()
		a.expect(1)
	})
}

func TestANodeThatWasAwayLearnsOfTheNewHolderFromAFellow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSwarm(t, 3)
		a, away, later := s.nodes[0], s.nodes[1], s.nodes[2]
		a.found(a.wantToHold(away))
		away.powerOff()
		leaving := a.wantToHold(later)
		a.set(leaving)
		a.awaitRecord(leaving)
		leaving.HandTo = later.key
		a.set(leaving)
		s.must(a.shutDown())
		w := later.wantToHold(a, away)
		later.set(w)
		later.boot()
		a.set()
		away.start()
		later.awaitRecord(w)
		if len(away.saved) > 0 {
			t.Error("the returning node has begun anew")
		}
	})
}

func TestTwoNodesNeedTheOwnerAndKeepWhatTheOtherHad(t *testing.T) {
	withTwo(t, rules.Sync, func(s *swarm, a, b *node) {
		s.isolate(a, true)
		a.commit(2)
		w := b.wantToHold(a)
		b.set(w)
		s.never(time.Minute, "the standby has started by itself", b.boots)
		if got := b.status(); !got.NeedsOwner || !slices.Equal(got.Missing, keysOf(a)) {
			t.Errorf("the status is %+v", got)
		}
		w.Override = rules.Override{Era: 1, After: b.status().Record.Epoch}
		b.set(w)
		b.boot()
		b.expect(1)
		b.commit(3)
		s.isolate(a, false)
		b.awaitRecord(w)
		b.expect(3)
		if !a.hasSaved(2) {
			t.Error("the write that the former holder confirmed alone is gone")
		}
	})
}

func TestAsyncLosesSecondsAndKeepsThemOnTheFormerHolder(t *testing.T) {
	withThree(t, rules.Async, func(s *swarm, a, b, c *node) {
		time.Sleep(time.Second)
		s.isolate(a, true)
		if took := a.commit(2); took > 100*time.Millisecond {
			t.Errorf("the flush took %s", took)
		}
		time.Sleep(6 * time.Second)
		flushed := a.beginCommit(2)
		s.never(time.Minute, "a holder that is cut off still confirms", func() bool { return len(flushed) > 0 })
		w := b.wantToHold(a, c)
		b.set(w)
		b.boot()
		b.expect(1)
		s.isolate(a, false)
		b.awaitRecord(w)
		if !a.hasSaved(2) {
			t.Error("the former holder's last write is gone")
		}
	})
}

func TestAHandOverMovesTheDataAndTheVote(t *testing.T) {
	withTwo(t, rules.Sync, func(s *swarm, a, b *node) {
		leaving, w := a.wantToHold(b), b.wantToHold(a)
		leaving.HandTo = b.key
		a.set(leaving)
		b.set(w)
		s.never(10*time.Second, "the successor has started beside the running VM", b.boots)
		_, vm := a.current()
		s.must(vm.WriteAt(1, page(2), 0))
		s.must(a.shutDown())
		b.boot()
		b.expect(2)
		a.set()
		b.awaitRecord(w)
		a.powerOff()
		b.commit(3)
	})
}

func TestAHolderStartsAgainAfterAFailedHandOver(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		w := a.wantToHold(b, c)
		leaving := w
		leaving.HandTo = b.key
		a.set(leaving)
		s.must(a.shutDown())
		s.until(time.Second, "the release", func() bool { return a.status().Released })
		if a.boots() {
			t.Fatal("the VM has started during the hand-over")
		}
		b.powerOff()
		a.set(w)
		a.boot()
		a.expect(1)
		a.commit(2)
	})
}

func TestARunningVMOutlivesItsService(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		epoch := a.status().Record.Epoch
		a.stopService()
		flushed := a.beginCommit(2)
		s.never(3*time.Second, "a flush was confirmed without a standby", func() bool { return len(flushed) > 0 })
		a.start()
		s.until(time.Second, "the flush", func() bool { return len(flushed) > 0 })
		s.must(<-flushed)
		w := a.wantToHold(b, c)
		a.set(w)
		a.awaitRecord(w)
		if a.status().Record.Epoch != epoch {
			t.Error("the epoch has ended")
		}
	})
}

func TestAStoppedReplicaGetsCopiesOnNodesThatJoinLater(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSwarm(t, 3)
		a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
		a.found(a.wantToHold())
		a.commit(1)
		s.must(a.shutDown())
		w := a.wantToHold(b, c)
		a.set(w)
		a.awaitRecord(w)
		s.until(time.Second, "the data to be safe", func() bool { return a.status().Safe })
		a.powerOff()
		c.set(c.wantToHold(a, b))
		c.boot()
		c.expect(1)
	})
}

func TestAReplacedStandbyIsDroppedLastAndDeletesItsCopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSwarm(t, 3)
		a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
		a.found(a.wantToHold(b))
		a.commit(1)
		c.powerOff()
		a.set(a.wantToHold(c))
		s.never(5*time.Minute, "the only standby was dropped before its successor had the data", func() bool { return !b.status().Listed })
		c.start()
		a.awaitRecord(a.wantToHold(c))
		s.until(2*time.Minute, "the former standby to leave", func() bool { return !b.hasFile("/data/volumes") && b.status().Owner == "" })
	})
}

func TestTheTargetOfAMoveLacksANewCheckpointAtOnce(t *testing.T) {
	withTwo(t, rules.Sync, func(s *swarm, a, b *node) {
		w := a.wantToHold(b)
		w.Target = keysOf(b)[0]
		a.set(w)
		hasAll := func() bool { peers := a.status().Peers; return len(peers) == 1 && !peers[0].LacksCheckpoints }
		setStamp := func(stamp string) {
			a.mu.Lock()
			defer a.mu.Unlock()
			a.stamp = stamp
		}
		s.until(5*time.Second, "the checkpoints to arrive", hasAll)
		setStamp("one that cannot be sent")
		s.never(90*time.Second, "the target has all checkpoints", hasAll)
		setStamp("")
		s.until(3*time.Second, "a retry after the checkpoint's deletion", hasAll)
	})
}

func TestAFormerHolderKeepsACheckpointThatOnlyItHas(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		a.mu.Lock()
		a.stamp = "one more"
		a.mu.Unlock()
		a.powerOff()
		w := b.wantToHold(c)
		b.set(w)
		b.boot()
		b.awaitRecord(w)
		a.start()
		s.until(2*time.Minute, "the former holder to leave", func() bool { return a.status().Owner == "" })
		if !a.hasFile("/data/volumes") {
			t.Error("it has deleted its files")
		}
	})
}

func TestAStandbyThatIsBehindKnowsItsCopyAfterARestart(t *testing.T) {
	withTwo(t, rules.Sync, func(s *swarm, a, b *node) {
		b.service.SayGoodbye(s.t.Context(), false)
		b.powerOff()
		a.powerOff()
		b.start()
		s.until(time.Second, "a whole copy that is not listed", func() bool { return b.status().Whole && !b.status().Listed })
	})
}

func TestTurningCopiesOffReachesAStandbyThatWasAway(t *testing.T) {
	withThree(t, rules.Sync, func(s *swarm, a, b, c *node) {
		c.powerOff()
		off := copies.Want{ID: replica, Owner: "owner", Hold: true, Off: true}
		a.set(off)
		s.must(a.shutDown())
		s.until(time.Minute, "the holder to end the copying", func() bool { return !a.hasFile("/data/log/meta") })
		c.start()
		s.until(2*time.Minute, "the standbys to leave", func() bool { return !b.hasFile("/data/volumes") && !c.hasFile("/data/volumes") })
		a.found(a.wantToHold(b, c))
		a.expect(1)
	})
}

func TestCatchingUpKeepsToTheSpeedOfTheNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSwarm(t, 3)
		a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
		a.stopService()
		a.speed = 1 << 20
		a.start()
		a.found(a.wantToHold())
		_, vm := a.current()
		s.must(vm.WriteAt(1, slices.Repeat(page(7), 1024), 0))
		w := a.wantToHold(b, c)
		a.set(w)
		if took := a.awaitRecord(w); took < 7*time.Second || took > 10*time.Second {
			t.Errorf("two copies of 4 MiB took %s at 1 MiB/s", took)
		}
	})
}
