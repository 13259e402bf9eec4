package crdt

import (
	"errors"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/stmt"
)

// manyNodes returns a state with the records of n nodes.
func manyNodes(w *world, n int) *State {
	s := w.state()
	for i := range n {
		name := fmt.Sprint("n", i)
		w.admit(name, stmt.RoleNode)
		w.node(name, 1, 1, Node{Version: "1.0.0", Region: "eu-1", Total: Resources{CPUs: 8, Memory: 32 << 30, Disk: 1 << 40}})
	}
	applyAll(s, w.raws)
	return s
}

// A peer that missed one change in a hundred catches up for at most three times their size.
func TestCatchUpCost(t *testing.T) {
	w := newWorld(t)
	behind := manyNodes(w, 1000)
	ahead := w.state()
	applyAll(ahead, w.raws)
	changed := 0
	for i := range 20 {
		raw := w.node(fmt.Sprint("n", 50*i), 1, 2, Node{Version: "1.0.1", Region: "eu-1", Total: Resources{CPUs: 8, Memory: 32 << 30, Disk: 1 << 40}})
		changed += len(raw)
		applyAll(ahead, [][]byte{raw})
	}
	for _, initiator := range []bool{true, false} {
		a := w.state()
		applyAll(a, behind.currentIndex().rawStatements())
		b := ahead
		if !initiator {
			a, b = b, a
		}
		moved := countBytes(t, a, b)
		if diff := diffIndex(a, b); diff != "" {
			t.Fatalf("not equal: %s", diff)
		}
		t.Logf("transferred %d bytes for %d bytes of changes (ratio %.2f)", moved, changed, float64(moved)/float64(changed))
		if moved > 3*changed {
			t.Errorf("transferred %d bytes for %d bytes of changes, want at most 3 times as many", moved, changed)
		}
	}
}

// breaking is a connection that fails after a number of bytes has been read.
type breaking struct {
	net.Conn
	left int
}

func (c *breaking) Read(b []byte) (int, error) {
	if c.left <= 0 {
		return 0, errors.Join(errors.New("the line is down"), c.Close())
	}
	n, err := c.Conn.Read(b[:min(len(b), c.left)])
	c.left -= n
	return n, err
}

// A broken snapshot keeps what arrived, and the next session fetches the rest at little extra cost.
func TestSnapshotResumes(t *testing.T) {
	w := newWorld(t)
	full := manyNodes(w, 500)
	own := w.node("own", 1, 1, Node{})
	admitted := w.admit("own", stmt.RoleNode)
	empty := w.state()
	applyAll(empty, [][]byte{admitted, own})
	size := 0
	for _, raw := range w.raws {
		size += len(raw)
	}
	ca, cb := net.Pipe()
	line := &breaking{ca, size / 2}
	done := make(chan error, 1)
	go func() {
		done <- (&Session{Conn: cb, idx: full.currentIndex(), BeforeFrame: func(int) {}, Apply: func([][]byte) error { return nil }}).Respond()
	}()
	s := &Session{Conn: line, idx: empty.currentIndex(), BeforeFrame: func(int) {}, Apply: func(raws [][]byte) error { applyAll(empty, raws); return nil }}
	if _, err := s.Initiate(); err == nil {
		t.Fatal("the session succeeded although its connection should have broken")
	}
	if err := <-done; err == nil {
		t.Fatal("the responder reported success for a broken session")
	}
	if n := len(empty.currentIndex().items); n < 300 || n > 700 {
		t.Fatalf("%d statements arrived before the connection broke, want 300 to 700", n)
	}
	moved := s.BytesMoved + countBytes(t, empty, full)
	if diff := diffIndex(empty, full); diff != "" {
		t.Fatalf("not equal: %s", diff)
	}
	t.Logf("transferred %d bytes for %d bytes of statements (ratio %.2f)", moved, size, float64(moved)/float64(size))
	if float64(moved) > 1.3*float64(size) {
		t.Errorf("transferred %d bytes for %d bytes of statements, want at most 1.3 times as many", moved, size)
	}
}

// A protocol violation ends the session before it has cost more than a limit.
func TestProtocolViolationsEndTheSession(t *testing.T) {
	w := newWorld(t)
	idx := manyNodes(w, 40).currentIndex()
	wrong := make([]byte, 32)
	hello := aeFrame{Count: 1000, Digest: wrong}
	batch := make([][]byte, 100)
	for i := range batch {
		batch[i] = make([]byte, 400)
	}
	all := func(bits int) []byte {
		b := make([]byte, (1<<bits+7)/8)
		for i := range b {
			b[i] = 0xff
		}
		return b
	}
	entries := make([]entry, 900)
	for _, tt := range []struct {
		name    string
		respond bool // the honest side responds
		say     []aeFrame
		then    aeFrame // then this frame, forever
	}{
		{"bucket bit count too large", true, []aeFrame{hello, {Bits: maxAEBits + 1, Buckets: make([]byte, 1000)}}, aeFrame{}},
		{"negative bucket bit count", true, []aeFrame{hello, {Bits: -1, Buckets: wrong}}, aeFrame{}},
		{"too few buckets", true, []aeFrame{hello, {Bits: 3, Buckets: wrong}}, aeFrame{}},
		{"sub-bucket bit count too large", true, []aeFrame{hello, {Bits: 0, Buckets: wrong[:8]}, {Bits: 62, Buckets: wrong, More: true}}, aeFrame{}},
		{"endless buckets", true, []aeFrame{hello, {Bits: 0, Buckets: wrong[:8]}, {Bits: maxSubBits, Buckets: make([]byte, aeBatch), More: true}}, aeFrame{Buckets: make([]byte, aeBatch), More: true}},
		{"endless empty bucket frames", true, []aeFrame{hello, {Bits: 0, Buckets: wrong[:8]}, {Bits: 4, More: true}}, aeFrame{More: true}},
		{"endless wants", true, []aeFrame{hello, {Buckets: wrong[:8]}, {Buckets: wrong[:8]}}, aeFrame{Want: make([]shortID, 3000), More: true}},
		{"endless statements", true, []aeFrame{hello, {Buckets: wrong[:8]}, {Buckets: wrong[:8]}}, aeFrame{Raws: batch, More: true}},
		{"endless empty frames", true, []aeFrame{hello, {Buckets: wrong[:8]}, {Buckets: wrong[:8]}}, aeFrame{More: true}},
		{"a bitmap of the wrong size", false, []aeFrame{{Count: 70, Digest: wrong}, {Differ: make([]byte, 7)}}, aeFrame{}},
		{"endless entries", false, []aeFrame{{Count: 70, Digest: wrong}, {Differ: all(3)}, {Differ: all(5), Entries: entries, More: true}}, aeFrame{Entries: entries, More: true}},
		{"statements that were not asked for", false, []aeFrame{{Count: 70, Digest: wrong}, {Differ: all(3)}, {Differ: all(5)}}, aeFrame{Raws: batch, More: true}},
		{"an endless snapshot", false, []aeFrame{{Count: 1 << 40, Digest: wrong}}, aeFrame{Raws: batch, More: true}},
		{"wants from the side that may not send them", false, []aeFrame{{Count: 70, Digest: wrong}, {Differ: all(3)}, {Differ: all(5)}}, aeFrame{Want: make([]shortID, 3000), More: true}},
		{"wants in place of a snapshot", false, []aeFrame{{Count: 1 << 40, Digest: wrong}}, aeFrame{Want: make([]shortID, 3000), More: true}},
		{"wants after a snapshot", true, []aeFrame{hello, {Snapshot: true}}, aeFrame{Want: make([]shortID, 3000), More: true}},
		{"a snapshot of endless empty frames", false, []aeFrame{{Count: 1 << 40, Digest: wrong}}, aeFrame{More: true}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			ca, cb := net.Pipe()
			go func() { // a peer that discards its input
				_, _ = io.Copy(io.Discard, cb)
			}()
			go func() {
				s := &Session{Conn: cb, BeforeFrame: func(int) {}}
				for _, f := range tt.say {
					if s.sendFrame(f) != nil {
						return
					}
				}
				for s.sendFrame(tt.then) == nil {
				}
			}()
			s := &Session{Conn: ca, idx: idx, BeforeFrame: func(int) {}, Apply: func([][]byte) error { return nil }}
			var err error
			if tt.respond {
				err = s.Respond()
			} else {
				_, err = s.Initiate()
			}
			ca.Close()
			if !errors.Is(err, ErrProtocol) {
				t.Errorf("%v", err)
			}
			if s.BytesMoved > 8*maxAESnapshot*400 {
				t.Errorf("%d bytes moved", s.BytesMoved)
			}
		})
	}
}

// A few sessions make any two replicas equal.
func TestAntiEntropy(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := history(t, false)
		states := []*State{w.state(), w.state()}
		for _, raw := range w.raws {
			which := rapid.IntRange(0, 2).Draw(t, "who has it")
			for i, s := range states {
				if which == i || which == 2 {
					_, _ = s.Apply(raw, time.Time{})
				}
			}
		}
		// A pending statement is offered only in the session after its dependency arrives, so
		// chains need several.
		equal := func() bool {
			return digestOf(states[0].currentIndex().items) == digestOf(states[1].currentIndex().items)
		}
		for n := 0; n == 0 || !equal(); n++ {
			if err := converse(states[0], states[1]); err != nil || n > 10 {
				t.Fatalf("session %d: %v %s", n, err, diffIndex(states[0], states[1]))
			}
		}
		ref := w.state()
		applyAll(ref, w.raws)
		for i, s := range states {
			if got, want := render(s.View()), render(ref.View()); got != want {
				t.Fatalf("state %d:%s", i, diffLines(want, got))
			}
		}
	})
}

// converse runs one session between two states.
func converse(a, b *State) error {
	ca, cb := net.Pipe()
	side := func(s *State, c net.Conn) *Session {
		return &Session{Conn: c, idx: s.currentIndex(), BeforeFrame: func(int) {}, Apply: func(raws [][]byte) error {
			applyAll(s, raws)
			return nil
		}}
	}
	sb := side(b, cb)
	done := make(chan error, 1)
	go func() {
		err := sb.Respond()
		cb.Close()
		done <- err
	}()
	_, err := side(a, ca).Initiate()
	ca.Close()
	rerr := <-done
	if err == nil {
		err = rerr
	}
	return err
}

// An empty peer gets everything in one session. Equal peers exchange one frame each.
func TestAntiEntropyCost(t *testing.T) {
	w := newWorld(t)
	for i := range 300 {
		w.admit(fmt.Sprintf("m%d", i), stmt.RoleNode)
	}
	full, empty := w.state(), w.state()
	applyAll(full, w.raws)
	size := 0
	for _, raw := range w.raws {
		size += len(raw)
	}
	moved := countBytes(t, empty, full)
	if len(empty.currentIndex().items) != 300 {
		t.Fatalf("the empty peer received %d of 300 statements", len(empty.currentIndex().items))
	}
	if float64(moved) > 1.35*float64(size) {
		t.Errorf("transferred %d bytes for %d bytes of statements (ratio %.2f, want at most 1.35)", moved, size, float64(moved)/float64(size))
	}
	if moved := countBytes(t, empty, full); moved > 200 {
		t.Errorf("peers with equal state transferred %d bytes, want at most 200", moved)
	}
	t.Logf("transferred %d bytes for %d bytes of statements", moved, size)
}

func countBytes(t *testing.T, a, b *State) int {
	t.Helper()
	ca, cb := net.Pipe()
	cc := &countConn{Conn: ca}
	side := func(s *State, c net.Conn) *Session {
		return &Session{Conn: c, idx: s.currentIndex(), BeforeFrame: func(int) {}, Apply: func(raws [][]byte) error { applyAll(s, raws); return nil }}
	}
	sb := side(b, cb)
	done := make(chan error, 1)
	go func() { done <- sb.Respond() }()
	if _, err := side(a, cc).Initiate(); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	return cc.n
}

type countConn struct {
	net.Conn
	n int
}

func (c *countConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.n += n
	return n, err
}

func (c *countConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.n += n
	return n, err
}
