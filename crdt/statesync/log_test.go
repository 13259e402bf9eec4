package statesync

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func (w *world) open(t testing.TB, fsys fileSystem, returning bool) *Replica {
	t.Helper()
	r, err := openReplica(ReplicaConfig{
		Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel(), Returning: returning, Now: func() time.Time { return testNow },
	}, fsys)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// nodes returns n records of n1, each of which replaces the previous one.
func (w *world) nodes(n int) (raws [][]byte) {
	for range n {
		w.seq++
		raws = append(raws, w.node("n1", 1, w.seq, crdt.Node{Version: fmt.Sprint(w.seq), Region: strings.Repeat("r", 6000)}))
	}
	return raws
}

// The log is compacted even if the node restarts often.
func TestCompactsOverRestarts(t *testing.T) {
	w, fsys := newWorld(t), newMemFS(1)
	admit := w.admit("n1", stmt.RoleNode)
	most := int64(0)
	for range 8 {
		r := w.open(t, fsys, false)
		if _, err := r.mergeFromPeer("", append([][]byte{admit}, w.nodes(100)...), testNow); err != nil {
			t.Fatal(err)
		}
		if err := r.flushLog(); err != nil {
			t.Fatal(err)
		}
		most = max(most, r.log.sizeBytes())
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if most > 2*compactAbove {
		t.Errorf("the log grew to %d bytes, want at most twice compactAbove", most)
	}
}

// A full disk only stops acknowledgements. Merging continues, the backlog is limited, a failed
// compaction keeps the old log, and nothing is lost once there is room.
func TestDiskFull(t *testing.T) {
	for _, much := range []bool{false, true} {
		w, fsys, ctx := newWorld(t), newMemFS(1), context.Background()
		r := w.open(t, fsys, false)
		if _, err := r.Submit(ctx, w.admit("n1", stmt.RoleNode)); err != nil {
			t.Fatal(err)
		}
		before := r.log.sizeBytes()
		fsys.full = true
		n := 10
		if much {
			n = 2 * maxBacklog / 6000
		}
		if _, err := r.mergeFromPeer("", w.nodes(n), testNow); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Submit(ctx, w.admit("n2", stmt.RoleNode)); err == nil {
			t.Fatal("Submit succeeded on a full disk")
		}
		if !r.View().IsMember(pub("n2"), stmt.RoleNode) || r.backlog.size > maxBacklog || r.backlog.rewrite != much {
			t.Fatalf("on a full disk the statement was not merged, or the backlog is wrong: %d bytes, rewrite %v", r.backlog.size, r.backlog.rewrite)
		}
		now := time.Now()
		r.liveSize = -1 << 40 // compaction is due by size as well
		for range 3 {
			if err := r.flushLog(); err != nil {
				t.Fatalf("flushLog returned a fatal error on a full disk: %v", err)
			}
		}
		if r.log.sizeBytes() != before || (much && !r.backlog.retry.After(now)) {
			t.Fatalf("on a full disk the log changed size or no retry was scheduled: %d bytes, retry at %v", r.log.sizeBytes(), r.backlog.retry)
		}
		if tmp := fsys.dir[logName+".tmp"]; tmp != nil && len(tmp.data) > 0 {
			t.Error("a partly written temporary log was left on the full disk")
		}
		fsys.full = false
		r.backlog.retry = time.Time{}
		if err := r.flushLog(); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Submit(ctx, w.admit("n3", stmt.RoleNode)); err != nil {
			t.Fatal(err)
		}
		want := render(r.View())
		if got := render(w.open(t, fsys.reboot(), true).View()); got != want {
			t.Fatalf("the view differs after the restart:%s", diffLines(want, got))
		}
	}
}

// A log of another version is left alone.
func TestForeignLog(t *testing.T) {
	w := newWorld(t)
	for _, text := range []string{"formation/log/2\n" + strings.Repeat("x", 4096), "formation/log/10\n"} {
		fsys := newMemFS(1)
		fsys.dir[logName] = &inode{data: []byte(text)}
		_, err := openReplica(ReplicaConfig{Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel()}, fsys)
		if !errors.Is(err, errForeignLog) || string(fsys.dir[logName].data) != text {
			t.Errorf("%.16q: %v", text, err)
		}
	}
}

// Open reports the log's condition, and whether a peer must restore state first, also across
// restarts.
func TestRecovered(t *testing.T) {
	w := newWorld(t)
	log := appendFrame(appendFrame([]byte(logMagic), w.admit("n1", stmt.RoleNode)), w.admit("n2", stmt.RoleNode))
	alone := appendFrame([]byte(logMagic), w.raws[0])
	torn := func(b []byte) []byte { return append(b[:len(b):len(b)], 1, 2, 3) }
	for _, tt := range []struct {
		name      string
		log       []byte
		epoch     string
		returning bool
		want      Recovery
		must      bool
	}{
		{"first start", nil, "", false, LogAbsent, false},
		{"the log is missing", nil, "", true, LogAbsent, true},
		{"the log is missing but the epoch file exists", nil, "3\n", false, LogAbsent, true},
		{"half a header", []byte(logMagic[:5]), "", true, LogAbsent, true},
		{"whole", log, "3\n", true, LogWhole, false},
		{"torn", torn(log), "3\n", true, LogCut, true},
		{"torn log on the only node", torn(alone), "3\n", true, LogCut, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			fsys := newMemFS(1)
			if tt.log != nil {
				fsys.dir[logName] = &inode{data: tt.log}
			}
			fsys.dir[epochName] = &inode{data: []byte(tt.epoch)}
			for boot := range 2 {
				r := w.open(t, fsys, tt.returning)
				if boot == 0 && r.Recovered() != tt.want || boot == 1 && r.Recovered() != LogWhole {
					t.Errorf("boot %d: recovered %s, want %s", boot, r.Recovered(), tt.want)
				}
				if must := r.mustSync.Load(); must != tt.must || r.shouldGiveUp(0, time.Hour) == must {
					t.Errorf("boot %d: must synchronise %v, want %v", boot, must, tt.must)
				}
				if err := r.Close(); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

// A session with a peer ends the wait, for the next start as well.
func TestSessionRestoresLostState(t *testing.T) {
	w, n, dir := newWorld(t), newFakeNet(), t.TempDir()
	w.admit("n1", stmt.RoleNode)
	w.admit("n2", stmt.RoleNode)
	open := func() *Replica {
		end := n.end(pub("n1"))
		r, err := Open(ReplicaConfig{Dir: dir, Key: keyOf("n1"), Network: w.net, Root: w.root, Engine: crdt.NewModel(), Returning: true, Streams: end, SyncInterval: 50 * time.Millisecond})
		if err != nil {
			t.Fatal(err)
		}
		n.hello(t, w, end, r)
		return r
	}
	start(t, w, n, "n2", t.TempDir())
	r := open()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- r.Run(ctx) }()
	select {
	case <-r.Synced(0):
	case <-time.After(20 * time.Second):
		t.Fatal("not synchronised")
	}
	cancel()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	r = open()
	defer r.Close()
	if r.mustSync.Load() {
		t.Error("the next start waits for a peer although a session has restored the state")
	}
}

// A log is compacted at once at three times its size, and later at a quarter more. An unchanged log
// is left alone.
func TestCompactsInTime(t *testing.T) {
	w, fsys := newWorld(t), newMemFS(1)
	r := w.open(t, fsys, false)
	r.liveSize = 4 * compactAbove
	now := testNow
	for _, tt := range []struct {
		ago  time.Duration
		size int64
		want bool
	}{
		{time.Second, 2 * 4 * compactAbove, false},
		{time.Second, compactFactor * 4 * compactAbove, true},
		{compactEvery, 4 * compactAbove, false},
		{compactEvery, 5 * compactAbove, true},
	} {
		r.compacted = now.Add(-tt.ago)
		if got := tt.size >= r.maxLogSize(now); got != tt.want {
			t.Errorf("log of %d bytes with %d live, %s after the last compaction: compaction due is wrongly %v", tt.size, r.liveSize, tt.ago, got)
		}
	}
}
