package crdt

import (
	"errors"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// gone returns a network of two nodes, where n2 has a record, a claim and a tombstone.
func gone(t testing.TB) (w *world, id string) {
	w = newWorld(t)
	w.admit("n1", stmt.RoleNode)
	w.admit("n2", stmt.RoleNode)
	w.admit("olga", stmt.RoleOwner)
	id, raws, err := w.author("olga", nil).Create(appspec.Spec{Name: "hello"})
	if err != nil {
		t.Fatal(err)
	}
	w.raws = append(w.raws, raws...)
	w.node("n1", 1, 1, Node{})
	w.node("n2", 1, 1, Node{})
	w.claim("n2", 1, 2, Claim{Instance: id, Owner: pub("olga"), Phase: ClaimRunning}, false)
	w.claim("n2", 1, 3, Claim{Instance: id, Owner: pub("olga"), Slot: 1}, true)
	return w, id
}

// A forgotten node leaves the View and is not sent again. Its next statement counts at once.
func TestForget(t *testing.T) {
	w, id := gone(t)
	s, other, fresh := w.state(), w.state(), w.state()
	applyAll(s, w.raws)
	applyAll(other, w.raws)
	equal := func() bool { return digestOf(s.currentIndex().items) == digestOf(other.currentIndex().items) }
	if !s.Forget(pub("n2")) || s.Forget(pub("n2")) || s.Forget(pub("n9")) {
		t.Fatal("Forget should return true once for a known node, and false for a forgotten or unknown node")
	}
	if v := s.View(); len(v.Nodes()) != 1 || len(v.Claims(id)) != 0 || len(v.ClaimsBy(pub("n2"))) != 0 {
		t.Fatalf("a forgotten node or its claims are still in the view: %s", render(v))
	}
	applyAll(s, w.raws)
	if v := s.View(); len(v.Nodes()) != 1 || len(v.Claims(id)) != 0 {
		t.Fatal("replaying old statements restored the forgotten node or its claims")
	}
	if !equal() || s.Fingerprint() != other.Fingerprint() {
		t.Fatalf("digests differ: %s", diffIndex(other, s))
	}
	for _, raw := range s.Held() {
		if st, err := stmt.Peek(raw, w.net); err != nil || st.Author == pub("n2") {
			t.Fatalf("a forgotten node's statement is still stored, or a stored statement is unreadable (%v)", err)
		}
	}
	// A session brings the node's other statements back.
	if err := converse(fresh, s); err != nil || len(fresh.View().Nodes()) != 1 || len(fresh.View().Instances()) != 1 {
		t.Fatalf("%v %s", err, render(fresh.View()))
	}

	stale := newWorld(t).node("n2", 1, 1, Node{Version: "another one"})
	if _, err := s.Apply(stale, time.Time{}); !errors.Is(err, ErrStale) {
		t.Fatalf("a forgotten node's record that is not newer: got %v, want ErrStale", err)
	}
	for _, later := range [][]byte{
		newWorld(t).node("n2", 1, 4, Node{}),
		newWorld(t).claim("n2", 2, 1, Claim{Instance: id, Owner: pub("olga")}, false),
	} {
		applyAll(s, [][]byte{later})
		applyAll(other, [][]byte{later})
		for n := 0; !equal(); n++ {
			if err := converse(s, other); err != nil || n > 3 {
				t.Fatalf("session %d: %v %s", n, err, diffIndex(s, other))
			}
		}
		if got, want := render(s.View()), render(other.View()); got != want || len(s.forgotten) != 0 {
			t.Fatalf("after the node returned, the views differ or the node is still marked as forgotten:%s", diffLines(want, got))
		}
		s.Forget(pub("n2"))
	}
	s.Remember(pub("n2"))
	if err := converse(s, other); err != nil || !equal() || len(s.View().Nodes()) != 2 {
		t.Fatalf("the node's state was not restored after Remember: %v %s", err, diffIndex(s, other))
	}
}

// A State that forgets and remembers nodes ends like one that never did.
func TestForgettingLosesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := history(t, false)
		ref, s := w.state(), w.state()
		applyAll(ref, w.raws)
		nodes := []stmt.Key{pub("n1"), pub("n2"), pub("n3")}
		for i, raw := range shuffled(t, w.raws) {
			_, _ = s.Apply(raw, time.Time{})
			if i%5 == 0 {
				s.Forget(rapid.SampledFrom(nodes).Draw(t, "forgotten"))
			}
			if i%7 == 0 {
				s.View()
			}
		}
		for _, n := range nodes {
			s.Remember(n)
		}
		for n := 0; n == 0 || digestOf(s.currentIndex().items) != digestOf(ref.currentIndex().items); n++ {
			if err := converse(s, ref); err != nil || n > 5 {
				t.Fatalf("session %d: %v %s", n, err, diffIndex(ref, s))
			}
		}
		if got, want := render(s.View()), render(ref.View()); got != want {
			t.Fatalf("%s", diffLines(want, got))
		}
	})
}
