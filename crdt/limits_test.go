package crdt

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// drawQuotas draws limits that a short history exceeds.
func drawQuotas(t *rapid.T) stateLimits {
	q := defaultLimits
	q.claims = rapid.IntRange(1, 2).Draw(t, "claims")
	q.bases = rapid.IntRange(1, 2).Draw(t, "bases")
	q.docs = rapid.IntRange(1, 2).Draw(t, "docs")
	return q
}

// Views converge beyond the limits too, if evicted statements are sent again, as anti-entropy does.
func TestAnyOrderConvergesOverQuotas(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := history(t, false)
		w.most = drawQuotas(t)
		checkConverges(t, w, 3)
	})
}

// Replicas with different parts of too many statements converge by sessions, and then exchange
// nothing.
func TestSessionsConvergeOverQuotas(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := history(rt, false)
		w.most = drawQuotas(rt)
		states := make([]*State, 3)
		for i := range states {
			states[i] = w.state()
			raws := shuffled(rt, w.raws)
			applyAll(states[i], raws[:rapid.IntRange(len(raws)/2, len(raws)).Draw(rt, "heard")])
		}
		settle(t, rt, states)
		for _, s := range states[1:] {
			if digestOf(s.currentIndex().items) != digestOf(states[0].currentIndex().items) || render(s.View()) != render(states[0].View()) {
				rt.Fatalf("not equal: %s", diffIndex(states[0], s))
			}
		}
	})
}

// settle runs sessions between states until nothing changes.
func settle(t *testing.T, rt *rapid.T, states []*State) {
	for round, quiet := 0, 0; quiet < len(states); round++ {
		if round > 12*len(states) {
			rt.Fatalf("the states did not converge: %s", diffIndex(states[0], states[1]))
		}
		a, b := states[round%len(states)], states[(round+1)%len(states)]
		before := a.changes + b.changes
		countBytes(t, a, b)
		if a.changes+b.changes != before {
			quiet = 0
		} else {
			quiet++
		}
	}
}

// The lowest names are kept. An author's excess evicts neither another author's statements nor a
// listed instance.
func TestQuotasHoldTheLowestNames(t *testing.T) {
	w := newWorld(t)
	w.most.claims, w.most.bases, w.most.docs = 2, 2, 2
	for _, n := range []string{"n1", "n2"} {
		w.admit(n, stmt.RoleNode)
	}
	w.admit("olga", stmt.RoleOwner)
	w.admit("otto", stmt.RoleOwner)
	id, _, err := w.create("otto")
	if err != nil {
		t.Fatal(err)
	}
	w.claim("n2", 1, 1, Claim{Instance: id, Owner: pub("otto"), Phase: ClaimRunning}, false)
	setup := len(w.raws)
	for i := range 5 {
		n := byte(i)
		w.claim("n1", 1, uint64(10-i), Claim{Instance: appspec.DocID{n}.String(), Owner: pub("otto"), Phase: ClaimRunning}, false)
		w.base("n1", 1, fmt.Sprint("base", i))
	}
	a := w.author("olga", nil)
	var docs []appspec.DocID
	for range 6 { // the first is listed, the rest are not
		id, raws, err := a.Create(appspec.Spec{Name: "a"})
		if err != nil {
			t.Fatal(err)
		}
		docs = append(docs, mustDoc(t, id))
		if len(docs) > 1 {
			raws = raws[1:]
		}
		w.raws = append(w.raws, raws...)
	}
	rest := docs[1:]
	slices.SortFunc(rest, compareDocs)
	back := slices.Clone(w.raws)
	slices.Reverse(back[setup:])
	for name, raws := range map[string][][]byte{"in order": w.raws, "backwards": back} {
		s := w.state()
		for range 2 {
			applyAll(s, raws)
		}
		claims := s.View().ClaimsBy(pub("n1"))
		if len(claims) != 2 || claims[0].Instance != (appspec.DocID{0}).String() || claims[1].Instance != (appspec.DocID{1}).String() {
			t.Errorf("%s: claims %+v", name, claims)
		}
		if b := s.View().Bases(); len(b) != 2 || b[0].Name != "base0" || b[1].Name != "base1" {
			t.Errorf("%s: bases %+v", name, b)
		}
		if s.docs.get(docs[0]) == nil || s.docs.get(rest[0]) == nil || len(s.docsOf[pub("olga")]) != 2 {
			t.Errorf("%s: want exactly two stored documents: the listed one and the lowest of the others", name)
		}
		if len(s.View().Claims(id)) != 1 {
			t.Errorf("%s: an author that exceeded its limits evicted another author's claim", name)
		}
	}
}

// A full invite admits no more keys directly. Relayed admissions are still accepted, and no member
// is evicted.
func TestInviteQuota(t *testing.T) {
	w := newWorld(t)
	w.most.invited, w.most.relayed = 2, 3
	invite, err := stmt.NewInvite(keyOf("root"), w.net, keyOf("invite").Seed(), stmt.InviteBody{Roles: []stmt.Role{stmt.RoleOwner}, Expires: testNow.Unix() + 1})
	if err != nil {
		t.Fatal(err)
	}
	s := w.state()
	for i, step := range []struct {
		now time.Time
		err error
	}{{testNow, nil}, {testNow, nil}, {testNow, ErrQuota}, {time.Time{}, nil}, {time.Time{}, ErrQuota}} {
		raw, err := stmt.SignMember(keyOf("invite"), w.net, stmt.MemberBody{Key: stmt.Key{9 - byte(i)}, Role: stmt.RoleOwner}, invite, 0, 0)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Apply(raw, step.now); !errors.Is(err, step.err) {
			t.Errorf("admission %d: %v, want %v", i, err, step.err)
		}
	}
	if v := s.View(); len(v.Members()) != 3 || !v.IsMember(stmt.Key{9}, stmt.RoleOwner) {
		t.Errorf("members %v", v.Members())
	}
}
