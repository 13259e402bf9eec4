package disklog_test

import (
	"fmt"
	"io"
	"net"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/copies/disklog/memfs"
)

func TestHolesAndZerosAreNeverSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, 100*gib)
		check(t, g.log.Zero(1, 0, 100*gib))
		check(t, g.log.WriteAt(1, make([]byte, mib), 50*gib))
		g.commit(50*gib+page, page)
		g.standbys = append(g.standbys, newStandby(t, 9))
		g.links = append(g.links, feed(t, g.log, g.standbys[1]))
		g.expectEqual()
		for _, l := range g.links {
			if l.sent.Load() > page+kib {
				t.Errorf("%d bytes were sent for one page", l.sent.Load())
			}
		}
	})
}

func TestRejoinCostsWhatChangedWhateverTheSizeOfTheDisk(t *testing.T) {
	var allocated []uint64
	for _, size := range []int64{10 * gib, 100 * gib} {
		synctest.Test(t, func(t *testing.T) {
			g := newGroup(t, 1, size)
			standby := g.standbys[0]
			for i := range int64(20) {
				g.commit(i*(size/20), 128*kib)
			}
			g.links[0].cut()
			g.write(size/2, page)
			check(t, g.log.Close())
			standby.fs.PowerCut()

			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			g.holder.reopen()
			standby.reopen()
			onHolder, onStandby := g.holder.count(), standby.count()
			g.log = must(g.holder.Lead(rule(1, g.holder, standby)))
			link := feed(t, g.log, standby)
			runtime.ReadMemStats(&after)
			allocated = append(allocated, after.TotalAlloc-before.TotalAlloc)

			_, holderRead := onHolder("read", "/v/disk")
			_, standbyRead := onStandby("read", "/v/disk")
			if holderRead != 128*kib || standbyRead != 128*kib || link.sent.Load() > 65*kib {
				t.Errorf("the rejoin read %d and %d bytes, and sent %d; want one extent's data and one block", holderRead, standbyRead, link.sent.Load())
			}
			g.expectEqual()
		})
	}
	t.Log("bytes allocated:", allocated)
	if allocated[1] > allocated[0]*3/2 {
		t.Errorf("a rejoin allocates %d bytes at 10 GiB, and %d at 100 GiB", allocated[0], allocated[1])
	}
}

func TestBlockThatChangedBackReachesAThirdCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 2, gib)
		b, c := g.standbys[0], g.standbys[1]
		g.links[0].cut()
		check(t, g.log.WriteAt(1, noise(1, page), 0))
		check(t, g.log.Flush())
		g.links[1].cut()
		check(t, g.log.Zero(1, 0, page))
		feed(t, g.log, b).cut()
		feed(t, must(b.Lead(rule(2, b))), c)
		c.expect(g.want)
	})
}

// A rebuild that breaks off must not replace a good copy (longhorn#7425, #5327).
func TestCutAtEachStepOfACatchUpLeavesAWholeCopy(t *testing.T) {
	for name, change := range map[string]func(g *group){
		"writes and growth": func(g *group) {
			g.write(0, 70*kib)
			check(g.t, g.log.Grow(1, 20*mib))
			g.write(19*mib, page)
			check(g.t, g.log.SetLabel([]byte("grown")))
		},
		"a smaller disk and a removed one": func(g *group) {
			check(g.t, g.log.Close())
			g.holder.replaceDisk(0, 0, nil)
			g.holder.replaceDisk(1, mib, noise(50, 70*kib))
			g.holder.files.MayChange = [2]bool{true, true}
			g.holder.reopen()
			g.log = must(g.holder.Lead(rule(1, g.holder)))
		},
	} {
		for _, how := range []string{"feed", "give", "first copy"} {
			t.Run(name+"/"+how, func(t *testing.T) {
				for step, cut := 1, true; cut; step++ {
					synctest.Test(t, func(t *testing.T) { cut = cutCatchUp(t, change, how, step) })
				}
			})
		}
	}
}

func cutCatchUp(t *testing.T, change func(*group), how string, step int) bool {
	g := newGroup(t, 1, 12*mib)
	n := g.standbys[0]
	g.commit(0, 20*kib)
	g.commit(8*mib, page)
	g.links[0].cut()
	old := g.want.clone()
	change(g)
	want, epoch := g.holder.image(), rules.Epoch(1)
	if how == "first copy" {
		n = newStandby(t, uint64(step+10))
	} else if how == "give" {
		check(t, g.log.Close())
		g.holder.reopen()
	}
	catchUp := func() {
		if how != "give" {
			feed(t, g.log, n).cut()
			return
		}
		epoch++
		<-give(t, g.holder, n, epoch).follower
		synctest.Wait()
	}
	n.fs.Reseed(uint64(step))
	n.reopen()
	cut := n.at(step, n.fs.PowerCut)
	catchUp()
	n.reopen()
	if got := n.image(); !n.State().Whole && how != "first copy" || n.State().Whole && !got.equal(old) && !got.equal(want) {
		t.Fatalf("after a cut at step %d, the copy (whole: %v) has %v; want %v or %v", step, n.State().Whole, got, old, want)
	}
	catchUp()
	n.expect(want)
	return cut.Load()
}

// Growth and a power cut together must not lose the disk (LINBIT/linstor-server#423, longhorn#5171).
func TestCutOfTheHolderAtEachStepOfGrowthLosesNothing(t *testing.T) {
	for step, cut := 1, true; cut; step++ {
		synctest.Test(t, func(t *testing.T) {
			g := newGroup(t, 1, mib)
			g.commit(0, page)
			g.holder.fs.Reseed(uint64(step))
			fired := g.holder.at(step, g.holder.fs.PowerCut)
			grown := g.log.Grow(1, 9*mib) == nil
			cut = fired.Load()
			g.links[0].cut()
			g.holder.fs.PowerCut()
			g.holder.reopen()
			g.log = must(g.holder.Lead(rule(2, g.holder)))
			if grown || g.log.Size(1) != mib {
				g.want.sizes[1] = 9 * mib
			}
			feed(t, g.log, g.standbys[0])
			g.expectEqual()
		})
	}
}

func TestCatchUpKeepsItsSpeedAndItsJournalShrinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		g.links[0].cut()
		g.write(0, 16*mib)
		feedAt(t, g.log, g.standbys[0], 2*mib)
		time.Sleep(7 * time.Second)
		if l := status(g.log).Links[0]; l.Streaming || l.SentBytes > 15*mib || l.BehindBytes == 0 || l.Silent > time.Second {
			t.Errorf("after 7 of 8 seconds, the link is %+v", l)
		}
		time.Sleep(time.Second)
		g.expectEqual()
		if used := g.standbys[0].fs.Used(); used > (16+13)*mib {
			t.Errorf("the standby uses %d MiB", used/mib)
		}
	})
}

func TestCatchUpEndsUnderConstantLoad(t *testing.T) {
	disklog.SetQueueLimit(t, 256*kib)
	for name, c := range map[string]struct{ link, speed int64 }{"a slow link": {400 * kib, 0}, "a low speed": {0, 400 * kib}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 0, gib)
				g.write(0, mib)
				g.standbys = []*node{newStandby(t, 2)}
				feedAt(t, g.log, g.standbys[0], c.speed).speed.Store(c.link)
				synctest.Wait()
				began := time.Now()
				for i := int64(0); !status(g.log).Links[0].Streaming; i++ {
					g.write(i*8*kib%(2*mib), 8*kib)
					if time.Since(began) > time.Minute {
						t.Fatal("the standby does not catch up with a guest that writes 800 KiB/s")
					}
					time.Sleep(10 * time.Millisecond)
				}
				time.Sleep(5 * time.Second)
				g.expectEqual()
			})
		})
	}
}

func TestFullStandbyKeepsItsOldCopyAndCanBeSealed(t *testing.T) {
	for _, room := range []int64{0, 3 * mib / 2} { // not even for the journal; only for the journal
		synctest.Test(t, func(t *testing.T) {
			g := newGroup(t, 1, gib)
			n := g.standbys[0]
			g.commit(0, page)
			g.links[0].cut()
			old, used := g.want.clone(), n.fs.Used()
			n.fs.SetCapacity(used + room)
			g.write(mib, mib)
			link := feed(t, g.log, n)
			expectError(t, <-link.sender, syscall.ENOSPC)
			expectError(t, <-link.follower, syscall.ENOSPC)
			n.expect(old)
			if n.fs.Used() > used || !must(n.Seal(1)).Whole {
				t.Errorf("the standby uses %d bytes more", n.fs.Used()-used)
			}
			n.fs.SetCapacity(0)
			feed(t, g.log, n)
			g.expectEqual()
		})
	}
}

func TestStandbyThatCannotApplyAnAcknowledgedCommitStillGivesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, 8*mib)
		full, next := g.standbys[0], newStandby(t, 9)
		g.commit(0, 3*page)
		full.fs.SetCapacity(full.fs.Used())
		check(t, g.log.Zero(1, page, 512))
		g.want.write(1, make([]byte, 512), page)
		g.commit(4*mib-page-512, 100*kib)
		expectError(t, <-g.links[0].follower, syscall.ENOSPC)
		full.fs.PowerCut()
		full.reopen()
		if s := full.State(); !s.Unapplied || !s.Whole || s.Position != status(g.log).Confirmed {
			t.Fatalf("the standby has %+v", s)
		}
		expectError(t, errorOf(full.Lead(rule(2, full))), syscall.ENOSPC)
		check(t, <-give(t, full, next, 2).follower)
		next.expect(g.want)
		synctest.Wait()
		full.fs.SetCapacity(0)
		must(full.Lead(rule(3, full)))
		full.expect(g.want)
	})
}

func TestStandbyDoesNotAcknowledgeAFailedSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		n, old := g.standbys[0], g.want.clone()
		n.fs.SetHook(func(op memfs.Op) error {
			if op.Name != "sync" {
				return nil
			}
			n.fs.SetHook(nil)
			return syscall.EIO
		})
		g.write(0, page)
		done := run(g.log.Flush)
		expectError(t, <-g.links[0].follower, syscall.EIO)
		expectWaiting(t, done)
		n.expect(old)
		feed(t, g.log, n)
		check(t, <-done)
		n.fs.PowerCut()
		n.reopen()
		n.expect(g.want)
	})
}

func TestStreamIsRefused(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(n *node)
		want    string
	}{
		"by a sealed copy": {func(n *node) { must(n.Seal(2)); n.fs.PowerCut(); n.reopen() }, "sealed with a later epoch"},
		"beyond MostBytes": {func(n *node) {
			n.Close()
			n.files.MostBytes = func() int64 { return gib }
			n.Copy = must(disklog.Create(n.files, origin, n.member.ID, false))
		}, "more than this node allows"},
		"for other data":    {func(n *node) { n.Close(); n.Copy = must(disklog.Create(n.files, origin+1, n.member.ID, false)) }, "other data"},
		"for an empty copy": {func(n *node) { n.Close(); n.Copy = must(disklog.Create(n.files, origin, 99, false)) }, "another copy"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 1, gib)
				g.links[0].cut()
				c.prepare(g.standbys[0])
				g.write(0, page)
				done := run(g.log.Flush)
				if err := <-feed(t, g.log, g.standbys[0]).sender; !strings.Contains(fmt.Sprint(err), c.want) {
					t.Errorf("the feed ended with %v, want %q", err, c.want)
				}
				expectWaiting(t, done)
			})
		})
	}
}

func TestHolderFromABackupDoesNotOverwriteItsStandby(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, mib)
		h, n, backup := g.holder, g.standbys[0], map[string][]byte{}
		restart := func(atRest func(path string)) {
			check(t, g.log.Close())
			synctest.Wait()
			for _, path := range []string{"/v/log/meta", "/v/log/bounds", "/v/disk"} {
				atRest(path)
			}
			h.reopen()
			g.log = must(h.Lead(rule(1, h, n)))
		}
		restart(func(path string) { backup[path] = must(disklog.ReadFile(h.fs, path)) })
		feed(t, g.log, n)
		g.commit(0, page)
		restart(func(path string) { check(t, disklog.WriteFile(h.fs, path, backup[path])) })
		for range 5 { // beyond the standby's position
			check(t, g.log.WriteAt(1, noise(77, page), page))
		}
		expectError(t, <-feed(t, g.log, n).sender, disklog.ErrAhead)
		n.expect(g.want)
	})
}

func TestLaterFeedToTheSameNodeEndsTheEarlierOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 1, gib)
		anew := newStandby(t, 9)
		anew.member.Node = g.standbys[0].member.Node
		connect(t, anew, 1, func(conn io.ReadWriteCloser) error { return g.log.Feed(t.Context(), anew.member, conn, 0) })
		<-g.links[0].sender
		synctest.Wait()
		if s := status(g.log); len(s.Links) != 1 || len(s.Acks) != 1 || s.Acks[0].Member != anew.member {
			t.Errorf("the status is %+v", s)
		}
	})
}

func TestCommitsOfACatchUpAreExactAlthoughItReadsTheLiveDisk(t *testing.T) {
	disklog.SetQueueLimit(t, 256*kib)
	for _, spills := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			g, n := newGroup(t, 0, 8*mib), newStandby(t, 2)
			g.write(0, 512*kib)
			images, commits := map[rules.Position]image{}, map[rules.Position]image{}
			a, b := net.Pipe()
			run(func() error { return g.log.Feed(t.Context(), n.member, a, 256*kib) })
			done := run(func() error { return n.Follow(t.Context(), b, 1, func(p rules.Position) { commits[p] = n.image() }) })
			for i := range int64(4) { // into a part that the feed has yet to read
				g.commit(400*kib+i*16*kib, 16*kib)
				images[status(g.log).Position] = g.want.clone()
			}
			if spills {
				check(t, g.log.Grow(1, 16*mib))
				g.want.sizes[1] = 16 * mib
				g.commit(12*mib, 300*kib)
				images[status(g.log).Position] = g.want.clone()
			}
			time.Sleep(5 * time.Second)
			check(t, g.log.Close())
			<-done
			n.expect(g.want)
			for p, got := range commits {
				if !got.equal(images[p]) {
					t.Errorf("the commit at %v has other content than the holder had", p)
				}
			}
		})
	}
}
