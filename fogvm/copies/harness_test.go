package copies_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/copies/disklog/memfs"
)

// The tests run real Services and Logs in virtual time, on disks in memory.

const (
	replica  = "db-0"
	diskSize = 16 << 20
	pageSize = 4096
)

type swarm struct {
	t     *testing.T
	nodes []*node

	mu   sync.Mutex
	cut  map[[2]*node]bool
	sent int
}

// link is one end of a stream. It hangs while its two nodes are cut off from each other.
type link struct {
	net.Conn
	from, to *node
	closed   chan struct{}
	once     sync.Once
}

func (l *link) Write(p []byte) (int, error) {
	s := l.from.swarm
	for s.isCut(l.from, l.to) {
		select {
		case <-l.closed:
			return 0, net.ErrClosed
		case <-time.After(100 * time.Millisecond):
		}
	}
	s.mu.Lock()
	s.sent += len(p)
	s.mu.Unlock()
	return l.Conn.Write(p)
}

func (l *link) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.Conn.Close()
}

// node is a host with a Service, and at most one VM.
type node struct {
	swarm *swarm
	name  string
	key   stmt.Key
	disk  *memfs.FS
	speed int64

	seemsDead atomic.Bool

	mu      sync.Mutex
	fs      *memfs.FS // of this boot
	service *copies.Service
	stop    func()
	vm      *disklog.Log
	downAt  time.Time
	saved   [][]byte // the first page of each saved copy
	stamp   string   // of its checkpoints, which no standby gets
	events  []copies.EventKind
}

func newSwarm(t *testing.T, count int) *swarm {
	s := &swarm{t: t, cut: map[[2]*node]bool{}}
	for i := range count {
		s.nodes = append(s.nodes, &node{swarm: s, name: string(rune('A' + i)), key: stmt.Key{byte(i + 1)}, disk: memfs.New(uint64(i))})
	}
	for _, n := range s.nodes {
		n.start()
	}
	t.Cleanup(func() {
		for _, n := range s.nodes {
			n.powerOff()
		}
	})
	return s
}

func keysOf(nodes ...*node) (keys []stmt.Key) {
	for _, n := range nodes {
		keys = append(keys, n.key)
	}
	return keys
}

func (s *swarm) isCut(a, b *node) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cut[[2]*node{a, b}]
}

// isolate cuts a node off from all others, or connects it again.
func (s *swarm) isolate(n *node, cut bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range s.nodes {
		s.cut[[2]*node{n, o}], s.cut[[2]*node{o, n}] = cut, cut
	}
}

func (s *swarm) sentBytes() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sent
}

// until waits for a condition, in virtual time.
func (s *swarm) until(limit time.Duration, what string, ok func() bool) time.Duration {
	s.t.Helper()
	began := time.Now()
	for !ok() {
		if time.Since(began) > limit {
			for _, n := range s.nodes {
				s.t.Logf("%s: %+v", n.name, n.status())
			}
			s.t.Fatalf("not within %s: %s", limit, what)
		}
		time.Sleep(10 * time.Millisecond)
	}
	return time.Since(began)
}

// never fails if a condition becomes true within a time.
func (s *swarm) never(limit time.Duration, what string, happens func() bool) {
	s.t.Helper()
	for began := time.Now(); time.Since(began) < limit; time.Sleep(250 * time.Millisecond) {
		if happens() {
			s.t.Fatalf("%s, after %s", what, time.Since(began))
		}
	}
}

func (s *swarm) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// start runs the node's Service. A VM of the same boot keeps running.
func (n *node) start() {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.fs == nil {
		n.fs = n.disk.Process()
	}
	var log *slog.Logger
	if os.Getenv("COPIES_LOG") != "" {
		log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", n.name)
	}
	service, err := copies.New(copies.Config{Self: n.key, Dir: "/votes", FS: n.fs, Host: n, VMs: slowVMs{}, Dial: n.dial, IsDead: n.isDead, Speed: n.speed, Logger: log,
		Admit: func(string, stmt.Key, bool) (string, error) { return "owner", nil },
		OnEvent: func(e copies.Event) {
			n.mu.Lock()
			defer n.mu.Unlock()
			n.events = append(n.events, e.Kind)
		}})
	n.swarm.must(err)
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- service.Run(ctx) }()
	n.service, n.stop = service, func() { cancel(); n.swarm.must(<-ended) }
	service.Set(nil)
}

func (n *node) stopService() {
	n.mu.Lock()
	stop := n.stop
	if stop != nil {
		n.service, n.stop, n.downAt = nil, nil, time.Now()
	}
	n.mu.Unlock()
	if stop != nil {
		stop()
	}
}

// powerOff loses a part of the unsynced writes.
func (n *node) powerOff() {
	n.disk.PowerCut()
	n.mu.Lock()
	vm := n.vm
	n.vm = nil
	n.mu.Unlock()
	n.stopService()
	if vm != nil {
		_ = vm.Close() // its files are gone
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.fs = nil
}

func (n *node) current() (*copies.Service, *disklog.Log) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.service, n.vm
}

func (n *node) status() copies.Status {
	if service, _ := n.current(); service != nil {
		return service.Statuses()[replica]
	}
	return copies.Status{}
}

func (n *node) hasEvent(kind copies.EventKind) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Contains(n.events, kind)
}

func (n *node) isDead(k stmt.Key) bool {
	o := n.swarm.nodes[k[0]-1]
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.seemsDead.Load() || o.service == nil && time.Since(o.downAt) > 5*time.Second
}

func (n *node) dial(ctx context.Context, k stmt.Key) (net.Conn, error) {
	to := n.swarm.nodes[k[0]-1]
	service, _ := to.current()
	if service == nil || n.swarm.isCut(n, to) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	ours, theirs := net.Pipe()
	go service.Serve(context.Background(), n.key, &link{Conn: theirs, from: to, to: n, closed: make(chan struct{})})
	return &link{Conn: ours, from: n, to: to, closed: make(chan struct{})}, nil
}

// wantToHold is the plan of a holder whose standbys are these nodes.
func (n *node) wantToHold(standbys ...*node) copies.Want {
	w := copies.Want{ID: replica, Owner: "owner", Mode: rules.Sync, Hold: true, Standbys: keysOf(standbys...), Voters: keysOf(n), Known: keysOf(n.swarm.nodes...)}
	if len(standbys) == 2 {
		w.Voters = append(w.Voters, w.Standbys...)
	}
	return w
}

func (n *node) set(w ...copies.Want) {
	service, _ := n.current()
	service.Set(w)
}

// found starts new data on n, and waits until the wanted standbys and voters have it.
func (n *node) found(w copies.Want) {
	w.Found = true
	n.set(w)
	n.boot()
	n.awaitRecord(w)
}

func (n *node) awaitRecord(w copies.Want) time.Duration {
	n.swarm.t.Helper()
	has := func(members []rules.Member, keys []stmt.Key) bool {
		return len(members) == len(keys) && !slices.ContainsFunc(members, func(m rules.Member) bool { return !slices.Contains(keys, m.Node) })
	}
	return n.swarm.until(time.Minute, n.name+" has the wanted record", func() bool {
		s := n.status()
		return s.Holds && has(s.Record.Standbys, w.Standbys) && has(s.Record.Voters, w.Voters) && len(s.Record.Former) == 0
	})
}

// tryBoot does what the VM's worker and its shim do.
func (n *node) tryBoot() error {
	service, _ := n.current()
	rule, err := service.Borrow(context.Background(), replica)
	if err != nil {
		return err
	}
	if rule == nil {
		return errors.New("the replica has no copies")
	}
	files := n.files()
	disk, err := files.FS.Open(files.Disks[1], true)
	n.swarm.must(err)
	n.swarm.must(errors.Join(disk.Truncate(diskSize), disk.Sync(), disk.Close()))
	c, err := disklog.Open(files)
	n.swarm.must(err)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.vm, err = c.Lead(*rule)
	n.swarm.must(err)
	return nil
}

func (n *node) boots() bool { return n.tryBoot() == nil }

func (n *node) boot() time.Duration {
	n.swarm.t.Helper()
	return n.swarm.until(time.Minute, n.name+" boots", n.boots)
}

func (n *node) shutDown() error {
	n.mu.Lock()
	vm, service := n.vm, n.service
	n.vm = nil
	n.mu.Unlock()
	if vm == nil {
		return nil
	}
	err := vm.Close()
	if service != nil {
		go service.Return(replica) // the caller may be the Service
	}
	return err
}

func page(value byte) []byte { return bytes.Repeat([]byte{value}, pageSize) }

// beginCommit writes the first page, and delivers the result of its flush.
func (n *node) beginCommit(value byte) <-chan error {
	_, vm := n.current()
	n.swarm.must(vm.WriteAt(1, page(value), 0))
	flushed := make(chan error, 1)
	go func() { flushed <- vm.Flush() }()
	return flushed
}

// commit returns how long the flush took.
func (n *node) commit(value byte) time.Duration {
	n.swarm.t.Helper()
	flushed := n.beginCommit(value)
	took := n.swarm.until(time.Minute, "a flush on "+n.name, func() bool { return len(flushed) > 0 })
	n.swarm.must(<-flushed)
	return took
}

func (n *node) expect(value byte) {
	n.swarm.t.Helper()
	_, vm := n.current()
	got := make([]byte, pageSize)
	n.swarm.must(vm.ReadAt(1, got, 0))
	if !bytes.Equal(got, page(value)) {
		n.swarm.t.Fatalf("%s has %d, want %d", n.name, got[0], value)
	}
}

func (n *node) files() disklog.Files {
	n.mu.Lock()
	defer n.mu.Unlock()
	return disklog.Files{FS: n.fs, Dir: "/data/log", Disks: [disklog.Disks]string{"/data/root", "/data/volumes"}}
}

func (n *node) hasFile(path string) bool {
	f, err := n.disk.Open(path, false)
	return err == nil && f.Close() == nil
}

func (n *node) CopyFiles(string, string, bool) (disklog.Files, error) {
	if _, vm := n.current(); vm != nil {
		return disklog.Files{}, fmt.Errorf("a VM runs on %s", n.name)
	}
	return n.files(), nil
}

func (n *node) RetireCopy(id string) error { return n.RemoveCopy(id, true) }

func (n *node) RemoveCopy(_ string, keep bool) error {
	files := n.files()
	err := disklog.RemoveFile(files.FS, files.Dir+"/meta")
	if !keep {
		err = errors.Join(err, disklog.RemoveFile(files.FS, files.Disks[1]))
	}
	return err
}

func (n *node) SaveCopy(context.Context, string, string) error {
	files := n.files()
	data, err := disklog.ReadFile(files.FS, files.Disks[1])
	if err != nil || len(data) == 0 {
		return nil
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.saved = append(n.saved, data[:pageSize])
	return nil
}

func (n *node) hasSaved(value byte) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.saved, func(p []byte) bool { return bytes.Equal(p, page(value)) })
}

func (n *node) RunningLog(context.Context, string) (disklog.Control, error) {
	if _, vm := n.current(); vm != nil {
		return vm, nil
	}
	return nil, nil
}

func (n *node) KillVM(context.Context, string) error { return n.shutDown() }
func (n *node) WakeVM(string)                        {}

func (n *node) CheckpointsStamp(string) (string, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stamp, nil
}

func (n *node) SendCheckpoints(context.Context, string, io.ReadWriter, int64) error {
	if stamp, _ := n.CheckpointsStamp(""); stamp != "" {
		return errors.New("the standby has no room")
	}
	return nil
}

func (n *node) ReceiveCheckpoints(context.Context, string, io.ReadWriter) error { return nil }
