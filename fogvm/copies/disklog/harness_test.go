package disklog_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/copies/disklog/memfs"
)

const (
	kib, mib, gib = 1 << 10, 1 << 20, 1 << 30
	page          = 4 * kib
	origin        = 7
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func noise(seed uint64, n int) []byte {
	p := make([]byte, n)
	rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16), byte(seed >> 24)}).Read(p)
	return p
}

// node is a machine with one copy.
type node struct {
	*disklog.Copy
	t      testing.TB
	fs     *memfs.FS
	files  disklog.Files
	member rules.Member
}

func newMachine(t testing.TB, id uint64) *node {
	n := &node{t: t, fs: memfs.New(id), member: rules.Member{Node: stmt.Key{byte(id)}, ID: id}}
	n.files = disklog.Files{FS: n.fs, Dir: "/v/log", Disks: [2]string{"/run/root", "/v/disk"}}
	check(t, disklog.MakeDir(n.fs, "/run"))
	check(t, disklog.MakeDir(n.fs, "/v"))
	t.Cleanup(func() {
		if n.Copy != nil {
			n.Close()
		}
	})
	return n
}

// newHolder returns a whole copy of two empty disks.
func newHolder(t testing.TB, id uint64, size int64) *node {
	n := newMachine(t, id)
	n.replaceDisk(0, size, nil)
	n.replaceDisk(1, size, nil)
	n.Copy = must(disklog.Create(n.files, origin, id, true))
	return n
}

func newStandby(t testing.TB, id uint64) *node {
	n := newMachine(t, id)
	n.Copy = must(disklog.Create(n.files, origin, id, false))
	return n
}

// replaceDisk puts a new file in a disk's place, as a restore does.
func (n *node) replaceDisk(disk int, size int64, start []byte) {
	path := n.files.Disks[disk]
	check(n.t, disklog.RemoveFile(n.fs, path))
	if size > 0 {
		check(n.t, disklog.WriteFile(n.fs, path, start))
		f := must(n.fs.Open(path, false))
		check(n.t, f.Truncate(size))
		check(n.t, f.Sync())
	}
}

// reopen closes the copy, which fails after a crash, and opens it again.
func (n *node) reopen() {
	n.t.Helper()
	n.Close()
	n.fs.SetHook(nil)
	n.files.FS = n.fs.Process()
	c, err := disklog.Open(n.files)
	check(n.t, err)
	n.Copy = c
}

// at calls do before the k-th changing step of the file system from now on. It reports whether it has.
func (n *node) at(k int, do func()) *atomic.Bool {
	var steps atomic.Int64
	var fired atomic.Bool
	n.fs.SetHook(func(op memfs.Op) error {
		if op.Name != "read" && steps.Add(1) == int64(k) {
			fired.Store(true)
			do()
		}
		return nil
	})
	return &fired
}

func rule(e rules.Epoch, holder *node, standbys ...*node) rules.Rule {
	r := rules.Record{Origin: origin, Epoch: e, Mode: rules.Sync, Holder: holder.member}
	for _, s := range standbys {
		r.Standbys = append(r.Standbys, s.member)
	}
	return rules.Rule{Epoch: e, Chosen: r}
}

// wire is the sender's end of a connection, which can be slow or hang.
type wire struct {
	net.Conn
	ctx    context.Context
	sent   atomic.Int64
	writes atomic.Int64
	speed  atomic.Int64 // bytes per second; 0: no limit
	hangs  atomic.Bool
	cancel context.CancelFunc
}

func (w *wire) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-w.ctx.Done():
	}
}

func (w *wire) Write(p []byte) (int, error) {
	for w.hangs.Load() && w.ctx.Err() == nil {
		w.sleep(100 * time.Millisecond)
	}
	if speed := w.speed.Load(); speed > 0 {
		w.sleep(time.Duration(len(p)) * time.Second / time.Duration(speed))
	}
	w.sent.Add(int64(len(p)))
	w.writes.Add(1)
	return w.Conn.Write(p)
}

func (w *wire) Close() error {
	w.cancel()
	return w.Conn.Close()
}

// link is a running stream.
type link struct {
	*wire
	sender, follower chan error
}

func connect(t testing.TB, to *node, e rules.Epoch, send func(io.ReadWriteCloser) error) *link {
	a, b := net.Pipe()
	l := &link{&wire{Conn: a}, make(chan error, 1), make(chan error, 1)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	c := to.Copy
	go func() { l.sender <- send(l.wire); close(l.sender) }()
	go func() { l.follower <- c.Follow(context.Background(), b, e, nil); close(l.follower) }()
	t.Cleanup(l.cut)
	return l
}

func (l *link) cut() {
	l.Close()
	<-l.sender
	<-l.follower
}

func status(l *disklog.Log) disklog.Status { return must(l.Status(context.Background())) }

func feedAt(t testing.TB, l *disklog.Log, to *node, speed int64) *link {
	s, _ := l.Status(context.Background())
	return connect(t, to, s.Rule.Epoch, func(conn io.ReadWriteCloser) error { return l.Feed(context.Background(), to.member, conn, speed) })
}

// feed starts a feed, and lets it run until it waits.
func feed(t testing.TB, l *disklog.Log, to *node) *link {
	defer synctest.Wait()
	return feedAt(t, l, to, 0)
}

func give(t testing.TB, from, to *node, e rules.Epoch) *link {
	must(from.Seal(e))
	return connect(t, to, e, func(conn io.ReadWriteCloser) error { return from.Give(context.Background(), conn, e) })
}

// settle lets the feeds commit what was not flushed.
func settle() {
	time.Sleep(time.Second)
	synctest.Wait()
}

// image is the model of a copy. It has no pages of zeros, and its pages are never modified.
type image struct {
	sizes [2]int64
	label string
	pages map[[2]int64][]byte
}

var zeroPage = make([]byte, page)

func (m image) clone() image {
	m.pages = maps.Clone(m.pages)
	return m
}

func (m image) write(disk int, p []byte, off int64) {
	for len(p) > 0 {
		key, content := [2]int64{int64(disk), off / page}, make([]byte, page)
		copy(content, m.pages[key])
		n := copy(content[off%page:], p)
		m.pages[key] = content
		if bytes.Equal(content, zeroPage) {
			delete(m.pages, key)
		}
		p, off = p[n:], off+int64(n)
	}
}

func (m image) equal(o image) bool {
	return m.sizes == o.sizes && m.label == o.label && maps.EqualFunc(m.pages, o.pages, bytes.Equal)
}

func (m image) String() string {
	return fmt.Sprintf("sizes %v, label %q, %d pages", m.sizes, m.label, len(m.pages))
}

// image reads the disk files.
func (n *node) image() image {
	m := image{label: string(n.State().Label), pages: map[[2]int64][]byte{}}
	for disk, path := range n.files.Disks {
		f, err := n.files.FS.Open(path, false)
		if err != nil {
			continue
		}
		m.sizes[disk] = must(f.Stat()).Size
		for off := must(f.SeekData(0)); off != disklog.NoData; off = must(f.SeekData(off + page)) {
			p := make([]byte, page)
			must(f.ReadAt(p[:min(page, m.sizes[disk]-off)], off))
			if !bytes.Equal(p, zeroPage) {
				m.pages[[2]int64{int64(disk), off / page}] = p
			}
		}
		f.Close()
	}
	return m
}

func (n *node) expect(want image) {
	n.t.Helper()
	if got := n.image(); !got.equal(want) || !n.State().Whole {
		n.t.Fatalf("copy %d (whole: %v) has %v; want %v", n.member.ID, n.State().Whole, got, want)
	}
}

// group is a holder in epoch 1 with standbys that are in step. Its guest writes to disk 1.
type group struct {
	t        *testing.T
	holder   *node
	log      *disklog.Log
	standbys []*node
	links    []*link
	want     image
	writes   uint64
}

func newGroup(t *testing.T, standbys int, size int64) *group {
	g := &group{t: t, holder: newHolder(t, 1, size)}
	for i := range standbys {
		g.standbys = append(g.standbys, newStandby(t, uint64(i+2)))
	}
	g.log, g.want = must(g.holder.Lead(rule(1, g.holder, g.standbys...))), g.holder.image()
	for _, s := range g.standbys {
		g.links = append(g.links, feed(t, g.log, s))
	}
	return g
}

func (g *group) write(off int64, n int) {
	g.t.Helper()
	g.writes++
	p := noise(g.writes, n)
	check(g.t, g.log.WriteAt(1, p, off))
	g.want.write(1, p, off)
}

func (g *group) commit(off int64, n int) {
	g.t.Helper()
	g.write(off, n)
	check(g.t, g.log.Flush())
	synctest.Wait()
}

func (g *group) expectEqual() {
	g.t.Helper()
	settle()
	for _, n := range append(g.standbys, g.holder) {
		n.expect(g.want)
	}
}

// run calls do in the background, and lets it run until it waits.
func run(do func() error) chan error {
	done := make(chan error, 1)
	go func() { done <- do() }()
	synctest.Wait()
	return done
}

// count sums the steps and their bytes by name and file, from now on.
func (n *node) count() func(name, path string) (steps, bytes int64) {
	var mu sync.Mutex
	var ops []memfs.Op
	n.fs.SetHook(func(op memfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		ops = append(ops, op)
		return nil
	})
	return func(name, path string) (steps, bytes int64) {
		mu.Lock()
		defer mu.Unlock()
		for _, op := range ops {
			if op.Name == name && strings.HasPrefix(op.Path, path) {
				steps, bytes = steps+1, bytes+op.N
			}
		}
		return steps, bytes
	}
}

func expectError(t testing.TB, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("the error is %v, want %v", got, want)
	}
}

func errorOf[T any](_ T, err error) error { return err }
