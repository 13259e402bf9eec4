package disklog_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
)

func TestDiskThatChangedAtRest(t *testing.T) {
	for name, c := range map[string]struct {
		change           func(n *node)
		mayChange, whole bool
	}{
		"is missing":         {func(n *node) { n.replaceDisk(1, 0, nil) }, false, false},
		"is shorter":         {func(n *node) { n.replaceDisk(1, mib, nil) }, false, false},
		"was removed":        {func(n *node) { n.replaceDisk(1, 0, nil) }, true, true},
		"is another file":    {func(n *node) { n.replaceDisk(1, gib, []byte("new")) }, false, true},
		"is larger":          {func(n *node) { check(n.t, must(n.fs.Open("/v/disk", false)).Truncate(2*gib)) }, false, true},
		"was written to":     {func(n *node) { n.damage(20 * mib) }, false, true},
		"has another label ": {func(n *node) { n.files.Label = []byte("new") }, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGroup(t, 1, gib)
				h := g.holder
				g.commit(8*mib, page)
				check(t, g.log.Close())
				g.links[0].cut()
				c.change(h)
				h.files.MayChange[1] = c.mayChange
				h.reopen()
				if must(h.Seal(1)).Whole != c.whole {
					t.Fatalf("the copy has %+v", h.State())
				} else if !c.whole {
					expectError(t, errorOf(h.Lead(rule(2, h))), disklog.ErrNotWhole)
					return
				}
				h.files.MayChange, h.files.Label = [2]bool{}, nil
				h.reopen() // the change is remembered
				g.log, g.want = must(h.Lead(rule(1, h))), h.image()
				if at := status(g.log).Position; at.Seq != 2 {
					t.Errorf("the log continues at %v, want one more write", at)
				}
				feed(t, g.log, g.standbys[0])
				g.expectEqual()
				if !bytes.Equal(must(disklog.StoredLabel(g.standbys[0].fs, "/v/log")), h.State().Label) {
					t.Error("the standby has stored another label")
				}
			})
		})
	}
}

func TestCopyIsWholeAgainWhenItsDiskComesBack(t *testing.T) {
	n := newHolder(t, 1, mib)
	check(t, n.fs.Rename("/v/disk", "/v/elsewhere"))
	n.reopen()
	must(n.Seal(5))
	check(t, n.fs.Rename("/v/elsewhere", "/v/disk"))
	n.reopen()
	if !n.State().Whole || n.State().SealedAt != 5 {
		t.Errorf("the copy has %+v", n.State())
	}
}

func TestOnlyAGivenOrCleanlyClosedCopyContinuesItsEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t, 2, mib)
		b, c := g.standbys[0], g.standbys[1]
		g.commit(0, page)
		expectError(t, errorOf(b.Seal(2)), disklog.ErrBusy)
		expectError(t, errorOf(disklog.Open(b.files)), disklog.ErrBusy)
		g.holder.fs.Kill()
		g.holder.reopen()
		synctest.Wait()
		for _, n := range []*node{g.holder, b} {
			expectError(t, errorOf(n.Lead(rule(1, n))), disklog.ErrUnclean)
		}
		check(t, <-give(t, b, c, 3).follower)
		c.fs.PowerCut()
		c.reopen()
		expectError(t, errorOf(c.Lead(rule(2, c))), disklog.ErrSealed)
		expectError(t, errorOf(c.Seal(2)), disklog.ErrSealed)
		if at := status(must(c.Lead(rule(3, c)))).Position; at != (rules.Position{Epoch: 3}) {
			t.Errorf("the log begins at %v", at)
		}
	})
}

func TestDamageToOneSlotOfTheMetaFileLosesNoSeal(t *testing.T) {
	for _, slots := range [][]int64{{0}, {1}, {0, 1}} {
		n := newHolder(t, 1, mib)
		must(n.Seal(5))
		check(t, n.Close())
		for _, slot := range slots {
			must(must(n.fs.Open("/v/log/meta", false)).WriteAt([]byte("damage"), slot*48*kib+20))
		}
		if len(slots) == 2 {
			expectError(t, errorOf(disklog.Open(n.files)), disklog.ErrDamaged)
		} else {
			n.reopen()
			if n.State().SealedAt != 5 {
				t.Errorf("the copy has %+v", n.State())
			}
		}
	}
}

func TestFollowerReportsCommitsAndHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, n := newGroup(t, 0, mib), newStandby(t, 2)
		a, b := net.Pipe()
		reports := make(chan rules.Position, 10)
		run(func() error { return g.log.Feed(t.Context(), n.member, a, 0) })
		done := run(func() error { return n.Follow(t.Context(), b, 1, func(p rules.Position) { reports <- p }) })
		g.write(0, page) // without a flush
		time.Sleep(1100 * time.Millisecond)
		check(t, n.Close())
		expectError(t, <-done, disklog.ErrClosed)
		if len(reports) != 3 || (<-reports).Seq != 0 || (<-reports).Seq != 1 || (<-reports).Seq != 1 {
			t.Error("want the first commit, the write and a heartbeat")
		}
	})
}

func TestSmallFileIsOldOrNewAfterAPowerCut(t *testing.T) {
	for seed := range uint64(60) {
		n := newMachine(t, seed)
		check(t, disklog.MakeDir(n.fs, "/a/b"))
		check(t, disklog.WriteFile(n.fs, "/a/b/file", noise(1, 2*kib)))
		n.at(int(seed%8), n.fs.PowerCut)
		err := disklog.WriteFile(n.fs.Process(), "/a/b/file", noise(2, kib))
		n.fs.SetHook(nil)
		n.fs.PowerCut()
		if got := must(disklog.ReadFile(n.fs, "/a/b/file")); !bytes.Equal(got, noise(2, kib)) && (err == nil || !bytes.Equal(got, noise(1, 2*kib))) {
			t.Fatalf("seed %d: the file has %d wrong bytes; the write returned %v", seed, len(got), err)
		}
	}
}

// onRealDisk returns a copy on the real file system.
func onRealDisk(t testing.TB, id uint64, size int64) *node {
	n, dir := newMachine(t, id), t.TempDir()
	n.files = disklog.Files{FS: disklog.OS, Dir: filepath.Join(dir, "log"), Disks: [2]string{filepath.Join(dir, "root"), filepath.Join(dir, "disk")}}
	if size > 0 {
		check(t, os.WriteFile(n.files.Disks[1], nil, 0o600))
		check(t, os.Truncate(n.files.Disks[1], size))
	}
	n.Copy = must(disklog.Create(n.files, origin, id, size > 0))
	return n
}

func TestCopiesWorkOnTheRealFileSystem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, n := onRealDisk(t, 1, 100*gib), onRealDisk(t, 2, 0)
		expectError(t, errorOf(disklog.Open(h.files)), disklog.ErrBusy)
		expectError(t, errorOf(disklog.Open(disklog.Files{Dir: filepath.Join(t.TempDir(), "none")})), disklog.ErrNoCopy)
		g := &group{t: t, holder: h, standbys: []*node{n}, log: must(h.Lead(rule(1, h, n))), want: h.image()}
		g.write(60*gib, mib)
		link := feed(t, g.log, n)
		check(t, g.log.Zero(1, 60*gib, mib/2))
		g.want.write(1, make([]byte, mib/2), 60*gib)
		g.commit(99*gib, page)
		check(t, g.log.Compare(t.Context()))
		g.expectEqual()
		if length, hole, err := g.log.Extent(1, 0, 100*gib); err != nil || !hole || length != 60*gib+mib/2 {
			t.Errorf("the disk begins with %d bytes (hole: %v, error: %v)", length, hole, err)
		}
		if length, hole, err := g.log.Extent(1, 60*gib+mib/2, gib); err != nil || hole || length != mib/2 {
			t.Errorf("the data has %d bytes (hole: %v, error: %v)", length, hole, err)
		}
		link.cut()
		at := status(g.log).Position
		check(t, g.log.Close())
		h.Copy = must(disklog.Open(h.files))
		if again := status(must(h.Lead(rule(1, h)))).Position; again != at {
			t.Errorf("the log continues at %v, want %v", again, at)
		}
	})
}

// replay is a connection that delivers recorded bytes.
type replay struct{ io.Reader }

func (replay) Write(p []byte) (int, error) { return len(p), nil }
func (replay) Close() error                { return nil }

// FuzzFollow gives a stream to a whole copy and to a new one. The whole copy must stay whole, and must
// not change without a commit. Neither may exceed its limit.
func FuzzFollow(f *testing.F) {
	f.Fuzz(func(t *testing.T, stream []byte) {
		for _, n := range []*node{newHolder(t, 1, mib), newStandby(t, 2)} {
			n.files.MostBytes = func() int64 { return 32 * mib }
			n.reopen()
			before, wasWhole, commits := n.image(), n.State().Whole, 0
			err := n.Follow(context.Background(), replay{bytes.NewReader(stream)}, 1, func(rules.Position) { commits++ })
			after := n.image()
			if after.sizes[0]+after.sizes[1] > n.files.MostBytes() || wasWhole && commits == 0 && !after.equal(before) {
				t.Fatalf("the copy has %v after %d commits; the stream ended with %v", after, commits, err)
			}
			n.fs.PowerCut()
			n.reopen()
			if wasWhole || commits > 0 {
				n.expect(after)
			}
		}
	})
}

// FuzzFeed gives a holder the answers of a follower. No answer may change its disks, or hang it.
func FuzzFeed(f *testing.F) {
	f.Fuzz(func(t *testing.T, answers []byte) {
		synctest.Test(t, func(t *testing.T) {
			g := newGroup(t, 0, mib)
			g.commit(0, 512)
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			a, b := net.Pipe()
			go io.Copy(io.Discard, b)
			go b.Write(answers)
			err := g.log.Feed(ctx, rules.Member{ID: 2}, a, 0)
			if s := status(g.log); err == nil || len(s.Acks) > 0 && s.Acks[0].Position != s.Position {
				t.Errorf("the feed returned %v, and left %+v", err, s)
			}
			g.expectEqual()
		})
	})
}

// BenchmarkCommit measures two writes of 8 KiB and a flush on the real file system.
func BenchmarkCommit(b *testing.B) {
	for standbys, name := range []string{"alone", "one standby", "two standbys"} {
		b.Run(name, func(b *testing.B) {
			h, p := onRealDisk(b, 1, gib), noise(1, 8*kib)
			var nodes []*node
			for i := range standbys {
				nodes = append(nodes, onRealDisk(b, uint64(i+2), 0))
			}
			l := must(h.Lead(rule(1, h, nodes...)))
			for _, n := range nodes {
				feedAt(b, l, n, 0)
			}
			for i := int64(0); b.Loop(); i++ {
				check(b, l.WriteAt(1, p, i%16*8*kib))
				check(b, l.WriteAt(1, p, 100*mib+i%16*8*kib))
				check(b, l.Flush())
			}
		})
	}
}
