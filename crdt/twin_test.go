package crdt

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Claims from before a node's boot count as ended, on every replica that has the new node record.
func TestClaimsOfAnEarlierBootHaveEnded(t *testing.T) {
	w := newWorld(t)
	w.admit("n1", stmt.RoleNode)
	peer := NewState(w.net, w.root, NewModel())
	for _, raw := range w.raws {
		v, err := stmt.Check(raw, w.net)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := peer.ApplyVerified(v, time.Time{}); err != nil {
			t.Fatal(err)
		}
	}
	claim := Claim{Instance: appspec.InstanceID(pub("o1"), pub("o1"), 1).String(), Owner: pub("o1"), Phase: ClaimRunning, Ready: true, StartedAt: 1}
	claims := func(r *keyRun, startedAt int64) {
		claim.StartedAt = startedAt
		r.say(r.regs.Claims(r.state, []Claim{claim}))
	}
	now := time.Duration(0)
	decides := func(r *keyRun) {
		t.Helper()
		for range 20 {
			now += time.Second
			r.sync(now)
			if r.decides {
				return
			}
		}
		t.Fatal("the node did not become active within 20 s")
	}
	expect := func(when string, want bool, states ...*State) {
		t.Helper()
		for i, s := range states {
			v := s.View()
			if got := v.ClaimsBy(pub("n1")); len(got) != 1 || v.IsFromEarlierBoot(got[0]) != want {
				t.Errorf("%s: state %d has the claims %+v; want one claim, and IsFromEarlierBoot must not be %v", when, i, got, !want)
			}
		}
	}
	first := begin(t, w, 5, 0, w.raws, peer)
	decides(first)
	claims(first, 1)
	first.sync(now)
	expect("it runs", false, first.state, peer)

	again := begin(t, w, 5, first.regs.Epoch(), first.state.Held(), peer)
	again.sync(now)
	expect("formd has restarted, and the machine has not", false, again.state, peer)

	booted := begin(t, w, 6, again.regs.Epoch(), again.state.Held(), peer)
	expect("the machine has booted", true, booted.state)
	booted.sync(now)
	expect("others have heard of it", true, booted.state, peer)
	decides(booted)
	booted.sync(now)
	expect("it may decide, and has not claimed anew", true, booted.state, peer)
	claims(booted, 9)
	booted.sync(now)
	expect("it has claimed anew", false, booted.state, peer)

	// A copy of the disk starts on another machine, and the original answers.
	copied := begin(t, w, 7, booted.regs.Epoch(), booted.state.Held(), peer)
	for range 10 {
		now += time.Second
		copied.sync(now)
		booted.sync(now)
	}
	if !copied.regs.YieldedToTwin() || booted.regs.YieldedToTwin() {
		t.Fatal("the original yielded to the copy, or the copy did not yield")
	}
	expect("a copy has given way", false, booted.state, peer)
}

// keyRun is one run of a node, with its stored state and a peer to synchronise with.
type keyRun struct {
	t       *testing.T
	w       *world
	regs    *Registers
	state   *State
	peer    *State
	version string
	decides bool
}

// begin starts a run of node n1 on a disk. Run 0 publishes no run ID.
func begin(t *testing.T, w *world, run, stored uint64, disk [][]byte, peer *State) *keyRun {
	r := &keyRun{t: t, w: w, regs: NewRegisters(keyOf("n1"), w.net, stored), state: NewState(w.net, w.root, NewModel()), peer: peer, version: "v"}
	r.regs.SetRunID(run)
	for _, raw := range disk {
		r.apply(r.state, raw)
	}
	r.say(r.regs.Node(r.state, Node{Version: r.version, Addrs: []string{"here"}}))
	return r
}

func (r *keyRun) apply(s *State, raw []byte) (stmt.Verified, error) {
	r.t.Helper()
	v, err := stmt.Check(raw, r.w.net)
	if err != nil {
		r.t.Fatal(err)
	}
	_, err = s.ApplyVerified(v, time.Time{})
	return v, err
}

// say stores the statements that the run has signed.
func (r *keyRun) say(vs []stmt.Verified, err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
	for _, v := range vs {
		if _, err := r.apply(r.state, v.Statement().Raw); err != nil {
			r.t.Fatal(err)
		}
	}
}

// sync synchronises with the peer, and decides if the run may.
func (r *keyRun) sync(now time.Duration) {
	r.t.Helper()
	for _, raw := range r.peer.Held() {
		v, err := r.apply(r.state, raw)
		r.say(r.regs.Notice(r.state, v, err))
	}
	for _, raw := range r.state.Held() {
		_, _ = r.apply(r.peer, raw) // older statements are refused
	}
	if r.regs.YieldedToTwin() {
		r.decides = false
		return
	}
	r.decides = r.regs.MayDecide(now, now, false)
	r.say(r.regs.Node(r.state, Node{Version: r.version, Addrs: []string{"here"}}))
}

// Of two hosts with one key, the one that has decided for longer continues, and the other never
// decides. A host without a twin resumes on its own.
func TestOnlyOneTwinContinues(t *testing.T) {
	const second = time.Second
	w := newWorld(t)
	w.admit("n1", stmt.RoleNode)
	genesis := w.raws
	fresh := func() *State {
		s := NewState(w.net, w.root, NewModel())
		for _, raw := range genesis {
			v, err := stmt.Check(raw, w.net)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := s.ApplyVerified(v, time.Time{}); err != nil {
				t.Fatal(err)
			}
		}
		return s
	}
	// together synchronises the runs once a second, and returns the second in which each first
	// decided.
	together := func(from, seconds int, runs ...*keyRun) []int {
		first := make([]int, len(runs))
		for i := from; i < from+seconds; i++ {
			for k, r := range runs {
				r.sync(time.Duration(i) * second)
				if r.decides && first[k] == 0 {
					first[k] = i - from + 1
				}
			}
		}
		return first
	}
	epochOf := func(s *State) uint64 { n, _ := s.View().Node(pub("n1")); return n.Epoch }

	t.Run("a first start", func(t *testing.T) {
		peer := fresh()
		if at := together(1, 3, begin(t, w, 7, 0, genesis, peer)); at[0] != 1 {
			t.Errorf("the node became active after %d s (0 is never), want 1 s", at[0])
		}
	})
	for name, c := range map[string]struct {
		old    bool
		before uint64 // the run before the original's last start
	}{
		"a copy of the current disk":             {false, 5},
		"a copy from before the last start":      {true, 5},
		"a copy from before formd was restarted": {true, 7},
	} {
		t.Run(name, func(t *testing.T) {
			peer := fresh()
			before := begin(t, w, c.before, 0, genesis, peer)
			together(1, 2, before)
			disk, stored := before.state.Held(), before.regs.Epoch()
			original := begin(t, w, 7, stored, disk, peer)
			together(10, 10, original)
			if !original.decides {
				t.Fatal("the original did not become active after a reboot")
			}
			if !c.old {
				disk, stored = original.state.Held(), original.regs.Epoch()
			}
			clone := begin(t, w, 8, stored, disk, peer)
			at := together(20, 20, original, clone)
			if !original.decides || original.regs.YieldedToTwin() || clone.decides || at[1] != 0 || !clone.regs.YieldedToTwin() {
				t.Errorf("original active: %v, copy active: %v (first after %d s); want the original to continue and the copy to yield", original.decides, clone.decides, at[1])
			}
			if n, _ := peer.View().Node(pub("n1")); n.Twin != "here" {
				t.Errorf("the node record reports a twin at %q, want \"here\"", n.Twin)
			}
			was := epochOf(peer)
			together(40, 20, original, clone)
			if epochOf(peer) != was {
				t.Errorf("the epoch keeps rising: %d, was %d", epochOf(peer), was)
			}
			// The operator ends the original and starts the other again.
			clone = begin(t, w, 8, clone.regs.Epoch(), clone.state.Held(), peer)
			if at := together(60, 10, clone); at[0] == 0 {
				t.Error("the copy did not become active after the original stopped")
			}
		})
	}
	t.Run("a copy that publishes before it learns of the original", func(t *testing.T) {
		peer := fresh()
		before := begin(t, w, 7, 0, genesis, peer)
		together(1, 2, before)
		disk, stored := before.state.Held(), before.regs.Epoch()
		original := begin(t, w, 7, stored, disk, peer) // formd was restarted
		together(10, 1, original)
		clone := begin(t, w, 8, stored, disk, peer)
		for range 3 { // its record is the later of two in the same epoch
			clone.version += "."
			clone.say(clone.regs.Node(clone.state, Node{Version: clone.version, Addrs: []string{"here"}}))
		}
		for _, raw := range clone.state.Held() {
			_, _ = clone.apply(peer, raw)
		}
		together(11, 20, original, clone)
		if !original.decides || !clone.regs.YieldedToTwin() {
			t.Errorf("original active: %v, copy yielded: %v; want both true", original.decides, clone.regs.YieldedToTwin())
		}
		if n, _ := peer.View().Node(pub("n1")); n.Twin != "here" {
			t.Errorf("the node record reports a twin at %q, want \"here\"", n.Twin)
		}
	})
	t.Run("two copies that start at the same time", func(t *testing.T) {
		peer := fresh()
		a, b := begin(t, w, 7, 0, genesis, peer), begin(t, w, 8, 0, genesis, peer)
		together(1, 20, a, b)
		if a.decides == b.decides {
			t.Errorf("both copies have active = %v, want exactly one active", a.decides)
		}
	})
	t.Run("a restart of formd", func(t *testing.T) {
		peer := fresh()
		r := begin(t, w, 7, 0, genesis, peer)
		together(1, 2, r)
		if at := together(10, 2, begin(t, w, 7, r.regs.Epoch(), r.state.Held(), peer)); at[0] != 1 {
			t.Errorf("the node became active after %d s (0 is never), want 1 s", at[0])
		}
	})
	t.Run("one host with an old backup, and with a new disk", func(t *testing.T) {
		peer := fresh()
		first := begin(t, w, 5, 0, genesis, peer)
		together(1, 2, first)
		backup := first.state.Held()
		for run := range uint64(3) {
			last := begin(t, w, 10+run, first.regs.Epoch()+run, first.state.Held(), peer)
			together(10, 10, last)
		}
		for i, disk := range [][][]byte{backup, genesis} {
			was := epochOf(peer)
			back := begin(t, w, 20+uint64(i), 0, disk, peer)
			if at := together(30, 10, back); at[0] == 0 || epochOf(peer) <= was {
				t.Errorf("disk %d: the node became active after %d s (0 is never) with epoch %d; want it active with an epoch above %d", i, at[0], epochOf(peer), was)
			}
		}
	})
	t.Run("the key's former host starts beside its current host", func(t *testing.T) {
		peer := fresh()
		old := begin(t, w, 7, 0, genesis, peer)
		together(1, 2, old)
		moved := begin(t, w, 8, old.regs.Epoch(), old.state.Held(), peer)
		together(10, 10, moved)
		again := begin(t, w, 7, old.regs.Epoch(), old.state.Held(), peer) // in the same boot
		together(30, 20, moved, again)
		if !moved.decides || again.decides {
			t.Errorf("current host active: %v, former host active: %v; want true, false", moved.decides, again.decides)
		}
	})
}
