package crdt

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Any order and repetition of a set of statements gives equal views and digests.
func TestAnyOrderConverges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) { checkConverges(t, history(t, false), 1) })
}

// Views also converge if membership is withdrawn and restored, provided the dropped statements are
// sent again.
func TestAnyOrderConvergesWithWithdrawals(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) { checkConverges(t, history(t, true), 2) })
}

func checkConverges(t *rapid.T, w *world, deliveries int) {
	ref := w.state()
	for range deliveries {
		applyAll(ref, w.raws)
	}
	want := render(ref.View())
	for i := range 3 {
		s := w.state()
		for range deliveries {
			for n, raw := range shuffled(t, w.raws) {
				_, _ = s.Apply(raw, time.Time{})
				if n%7 == 0 {
					s.View() // views are built incrementally, so build some in between
				}
			}
		}
		if got := render(s.View()); got != want {
			t.Fatalf("delivery order %d gives a different view%s\n%s", i, diffLines(want, got), diffIndex(ref, s))
		}
		if digestOf(s.currentIndex().items) != digestOf(ref.currentIndex().items) {
			t.Fatalf("delivery order %d stores different statements: %s", i, diffIndex(ref, s))
		}
	}
	// The stored statements are enough to rebuild the same state.
	s := w.state()
	applyAll(s, ref.currentIndex().rawStatements())
	if got := render(s.View()); got != want {
		t.Fatalf("a state rebuilt from the stored statements has a different view%s", diffLines(want, got))
	}
}

// No replay brings a deleted instance back.
func TestDeletedStaysDeleted(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	a := w.author("olga", nil)
	id, created, err := a.Create(appspec.Spec{Name: "hello", Replicas: 1})
	if err != nil {
		t.Fatal(err)
	}
	set, err := a.Set(id, func(s *appspec.Spec) { s.Replicas = 2 })
	if err != nil {
		t.Fatal(err)
	}
	deleted, err := a.Delete(id)
	if err != nil {
		t.Fatal(err)
	}
	s := w.state()
	applyAll(s, w.raws)
	applyAll(s, created)
	if _, ok := s.View().Instance(id); !ok {
		t.Fatal("the instance is missing before its deletion")
	}
	applyAll(s, deleted)
	for range 3 {
		applyAll(s, append(set, created...))
	}
	if _, ok := s.View().Instance(id); ok {
		t.Fatal("a replay brought a deleted instance back")
	}
	if _, err := s.Apply(created[1], testNow); !errors.Is(err, ErrStale) {
		t.Fatalf("replayed root: %v, want ErrStale", err)
	}
	if n := s.docs.len(); n != 0 {
		t.Fatalf("%d documents of deleted instances are kept", n)
	}
}

func TestOnlyTheAuthorCounts(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	w.admit("n1", stmt.RoleNode)
	olga := w.author("olga", nil)
	id, raws, err := olga.Create(appspec.Spec{Name: "hello"})
	if err != nil {
		t.Fatal(err)
	}
	s := w.state()
	applyAll(s, append(w.raws, raws...))
	before := render(s.View())

	t.Run("a change by an owner who does not own the instance", func(t *testing.T) {
		w.admit("eve", stmt.RoleOwner)
		applyAll(s, w.raws)
		st, _ := stmt.Peek(raws[1], w.net)
		forged, err := stmt.Sign(keyOf("eve"), stmt.Statement{Kind: stmt.KindSpec, Network: w.net, Epoch: 9, Seq: 1, Body: st.Body})
		if err != nil {
			t.Fatal(err)
		}
		applyAll(s, [][]byte{forged})
		if got, _ := s.View().Instance(id); got.Epoch != 1 || got.Owner != pub("olga") {
			t.Fatalf("eve's forged statement changed olga's instance: %+v", got)
		}
	})
	t.Run("a claim that names another owner", func(t *testing.T) {
		applyAll(s, [][]byte{w.claim("n1", 1, 1, Claim{Instance: id, Owner: pub("eve"), Phase: ClaimRunning}, false)})
		if c := s.View().Claims(id); len(c) != 0 {
			t.Fatalf("a claim that names another owner is in the view: %+v", c)
		}
	})
	t.Run("a stranger's register", func(t *testing.T) {
		_, err := s.Apply(w.node("stranger", 1, 1, Node{}), testNow)
		if !errors.Is(err, ErrNotMember) {
			t.Fatalf("%v, want ErrNotMember", err)
		}
	})
	t.Run("one member revokes another", func(t *testing.T) {
		raw, err := stmt.SignMember(keyOf("eve"), w.net, stmt.MemberBody{Key: pub("olga"), Revoked: true}, nil, 0, 0)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Apply(raw, testNow); !errors.Is(err, stmt.ErrAuthority) {
			t.Fatalf("%v, want ErrAuthority", err)
		}
	})
	t.Run("a statement of another network", func(t *testing.T) {
		other := stmt.NewNetworkID("other", w.root)
		raw, err := stmt.SignMember(keyOf("root"), other, stmt.MemberBody{Key: pub("x"), Role: stmt.RoleNode}, nil, 0, 0)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Apply(raw, testNow); !errors.Is(err, stmt.ErrNetwork) {
			t.Fatalf("%v, want ErrNetwork", err)
		}
	})
	if !strings.HasPrefix(render(s.View()), strings.SplitAfter(before, "\n")[0]) {
		t.Fatalf("the instance changed:\n%s\nbefore:\n%s", render(s.View()), before)
	}
}

func TestMembership(t *testing.T) {
	w := newWorld(t)
	seed := keyOf("invite").Seed()
	invite, err := stmt.NewInvite(keyOf("root"), w.net, seed, stmt.InviteBody{Roles: []stmt.Role{stmt.RoleNode}, Expires: testNow.Add(time.Hour).Unix()})
	if err != nil {
		t.Fatal(err)
	}
	ticket := stmt.Ticket{Name: "test", Root: w.root, InviteSeed: seed, Invite: invite}
	join, err := ticket.Join(pub("n1"), stmt.RoleNode, testNow)
	if err != nil {
		t.Fatal(err)
	}
	node := w.node("n1", 1, 1, Node{Version: "v"})

	t.Run("by invite", func(t *testing.T) {
		s := w.state()
		if _, err := s.Apply(node, testNow); !errors.Is(err, ErrNotMember) {
			t.Fatalf("before: %v", err)
		}
		if changed, err := s.Apply(join, testNow); !changed || err != nil {
			t.Fatalf("join: %v %v", changed, err)
		}
		if len(s.View().Nodes()) != 1 {
			t.Fatal("the pending node record was not applied after its author's admission")
		}
	})
	t.Run("an expired invite admits no new key", func(t *testing.T) {
		s := w.state()
		if _, err := s.Apply(join, testNow.Add(2*time.Hour)); !errors.Is(err, stmt.ErrExpired) {
			t.Fatalf("%v, want ErrExpired", err)
		}
		if changed, err := s.Apply(join, time.Time{}); !changed || err != nil {
			t.Fatalf("an admission relayed by a member was not applied: changed %v, error %v", changed, err)
		}
	})
	t.Run("a revocation wins in any order of arrival", func(t *testing.T) {
		revoke := w.member(stmt.MemberBody{Key: pub("n1"), Revoked: true})
		again := w.admit("n1", stmt.RoleNode)
		for _, order := range [][][]byte{{join, node, revoke, again}, {revoke, again, join, node}} {
			s := w.state()
			applyAll(s, order)
			if v := s.View(); v.IsMember(pub("n1"), stmt.RoleNode) || len(v.Nodes()) != 0 {
				t.Fatal("a revoked node is still a member or still in the view")
			}
		}
	})
	t.Run("revoking an invite removes the members that it admitted", func(t *testing.T) {
		s := w.state()
		applyAll(s, [][]byte{join, node, w.member(stmt.MemberBody{Key: pub("invite"), Revoked: true})})
		if s.View().IsMember(pub("n1"), stmt.RoleNode) {
			t.Fatal("still a member")
		}
		applyAll(s, [][]byte{w.admit("n1", stmt.RoleNode)})
		if len(s.View().Nodes()) != 1 {
			t.Fatal("the node record did not return after the root admitted the node")
		}
	})
	t.Run("an operator revokes its node permanently", func(t *testing.T) {
		out := w.disown("op", "n1")
		lower := w.disown("ann", "n1")
		again := w.admit("n1", stmt.RoleNode)
		for _, order := range [][][]byte{{join, node, out, again, lower}, {out, lower, node, again, join}, {lower, again, join, node, out}} {
			s := w.state()
			applyAll(s, order)
			if v := s.View(); v.IsMember(pub("n1"), stmt.RoleNode) || len(v.Nodes()) != 0 || !v.Revoked(pub("n1")) {
				t.Fatal("the node that its operator revoked is still a member, in the view, or not marked as revoked")
			}
			if n := len(s.currentIndex().items); n != 3 {
				t.Fatalf("%d statements are stored, want two admissions and one revocation", n)
			}
			applyAll(s, [][]byte{w.admit("n1", stmt.RoleOwner)})
			if !s.View().IsMember(pub("n1"), stmt.RoleOwner) {
				t.Fatal("the operator's revocation of the node also blocked the key's owner role")
			}
			applyAll(s, [][]byte{w.member(stmt.MemberBody{Key: pub("n1"), Revoked: true})})
			if n := len(s.currentIndex().items); n != 1 {
				t.Fatalf("%d statements are stored, want only the root's revocation", n)
			}
		}
	})
	t.Run("an operator's revocations of non-members stay pending, up to a limit", func(t *testing.T) {
		s := w.state()
		if _, err := s.Apply(w.disown("op", "n1"), testNow); !errors.Is(err, ErrNotMember) || len(s.currentIndex().items) != 0 {
			t.Fatalf("%v, %d held", err, len(s.currentIndex().items))
		}
		if n := s.Pending(); n != 1 {
			t.Fatalf("%d statements are pending, want the revocation", n)
		}
		for i := range maxPendingPerKey {
			if _, err := s.Apply(w.disown(fmt.Sprint("op", i), "n1"), testNow); !errors.Is(err, ErrNotMember) {
				t.Fatalf("revocation %d: %v, want ErrNotMember", i, err)
			}
		}
		if n := s.Pending(); n != maxPendingDelegated {
			t.Fatalf("%d revocations are pending, want the limit of %d", n, maxPendingDelegated)
		}
		applyAll(s, [][]byte{join})
		if !s.View().Revoked(pub("n1")) || s.Pending() != 0 {
			t.Fatalf("the node's admission did not apply its pending revocations; %d are still pending", s.Pending())
		}
	})
	t.Run("wildcard", func(t *testing.T) {
		s := w.state()
		if s.View().OwnerAllowed(pub("anyone")) {
			t.Fatal("an unknown key is allowed as owner without a wildcard")
		}
		applyAll(s, [][]byte{w.member(stmt.MemberBody{AnyOwner: true, Role: stmt.RoleOwner})})
		if v := s.View(); !v.OwnerAllowed(pub("anyone")) || v.IsMember(pub("anyone"), stmt.RoleNode) {
			t.Fatal("the wildcard does not admit owners, or admits nodes")
		}
	})
	t.Run("operators allow-list", func(t *testing.T) {
		s := w.state()
		applyAll(s, [][]byte{w.member(stmt.MemberBody{Key: pub("n2"), Role: stmt.RoleNode, Operator: pub("op")}), w.admit("n3", stmt.RoleNode)})
		spec := &appspec.Spec{Operators: []stmt.Key{pub("op")}}
		if v := s.View(); !v.MayRun(spec, pub("n2")) || v.MayRun(spec, pub("n3")) {
			t.Fatal("MayRun does not follow the spec's operators list")
		}
	})
}

// An equivocation freezes the document at its root, in either order and even without the
// dependencies. A higher epoch unfreezes it.
func TestEquivocationFreezes(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	a := w.author("olga", nil)
	id, created, err := a.Create(appspec.Spec{Name: "hello", Replicas: 1})
	if err != nil {
		t.Fatal(err)
	}
	// Two authors with one actor: a device restored from a backup.
	twin := func(replicas int) [][]byte {
		b, err := NewAuthorFor(keyOf("olga"), pub("olga"), w.net, created, seeded(99), time.Now)
		if err != nil {
			t.Fatal(err)
		}
		b.Now = a.Now
		var out [][]byte
		for i := range 2 {
			raws, err := b.Set(id, func(s *appspec.Spec) { s.Replicas = replicas + i })
			if err != nil {
				t.Fatal(err)
			}
			out = append(out, raws...)
		}
		return out
	}
	one, two := twin(5), twin(7)
	honest, err := a.Set(id, func(s *appspec.Spec) { s.Region = "eu" })
	if err != nil {
		t.Fatal(err)
	}
	all := append(append(append(append([][]byte{}, w.raws...), created...), honest...), append(one, two...)...)
	missing := append(append([][]byte{}, w.raws...), append(created, one[1], two[1])...)
	rapid.Check(t, func(t *rapid.T) {
		for _, set := range [][][]byte{all, missing} {
			s := w.state()
			applyAll(s, shuffled(t, set))
			spec, ok := s.View().Instance(id)
			if !ok || !spec.Frozen || spec.Replicas != 1 || spec.Region != "" {
				t.Fatalf("the document is not frozen at its root after the equivocation: %+v", spec)
			}
			fresh := w.state()
			applyAll(fresh, s.currentIndex().rawStatements())
			if got, _ := fresh.View().Instance(id); !got.Frozen {
				t.Fatal("a new state replica did not freeze the document on receiving the stored statements")
			}
			if digestOf(fresh.currentIndex().items) != digestOf(s.currentIndex().items) {
				t.Fatal("digests of two frozen replicas differ")
			}
			fix := w.author("olga", s.OwnerStatements(pub("olga")))
			raws, err := fix.Set(id, func(s *appspec.Spec) { s.Replicas = 3 })
			if err != nil {
				t.Fatalf("re-root: %v", err)
			}
			applyAll(s, raws)
			if got, _ := s.View().Instance(id); got.Frozen || got.Replicas != 3 || got.Epoch != 2 {
				t.Fatalf("a higher epoch did not unfreeze the document with the new values: %+v", got)
			}
		}
	})
}

// History does not grow without bound, and re-rooting loses nothing.
func TestReroot(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	a := w.author("olga", nil)
	id, raws, err := a.Create(appspec.Spec{Name: "hello", Env: map[string]string{"A": "1", "B": "2"}})
	if err != nil {
		t.Fatal(err)
	}
	s := w.state()
	applyAll(s, append(w.raws, raws...))
	for i := range 300 {
		raws, err := a.Set(id, func(s *appspec.Spec) {
			s.Restart = uint64(i + 1)
			delete(s.Env, "B")
		})
		if err != nil {
			t.Fatal(err)
		}
		applyAll(s, raws)
		if n := len(s.docs.get(mustDoc(t, id)).order); n > RerootChanges {
			t.Fatalf("%d changes are stored after change %d, want at most RerootChanges", n, i)
		}
	}
	got, _ := s.View().Instance(id)
	if got.Restart != 300 || got.Generation != 301 || len(got.Env) != 1 || got.Epoch < 4 {
		t.Fatalf("after 300 changes: %+v", got)
	}
}

// A document that one device changes in a burst ends as one statement. Another device's concurrent
// change is reported.
func TestBurstIsReRooted(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	a := w.author("olga", nil)
	id, raws, err := a.Create(appspec.Spec{Name: "hello"})
	if err != nil {
		t.Fatal(err)
	}
	s := w.state()
	s.queueOmissions = true
	applyAll(s, append(w.raws, raws...))
	doc := mustDoc(t, id)
	var behind *Author
	for i := range 100 {
		if i == 90 {
			behind = w.author("olga", s.OwnerStatements(pub("olga")))
		}
		raws, err := a.Set(id, func(s *appspec.Spec) { s.Restart = uint64(i + 1) })
		if err != nil {
			t.Fatal(err)
		}
		applyAll(s, append(raws, raws...))
		if n := len(s.docs.get(doc).order); n > burstChanges+1 || i > burstChanges && n != 1 {
			t.Fatalf("%d statements are stored after a burst of %d changes: the document was not re-rooted", n, i+1)
		}
	}
	got, _ := s.View().Instance(id)
	if got.Restart != 100 || got.Generation != 101 {
		t.Fatalf("after 100 changes: %+v", got)
	}
	// The first statement after another device's change is a change again, because that device may
	// still be working.
	next := w.author("olga", s.OwnerStatements(pub("olga")))
	if raws, err = next.Set(id, func(s *appspec.Spec) { s.Region = "eu" }); err != nil {
		t.Fatal(err)
	}
	applyAll(s, raws)
	if n := len(s.docs.get(doc).order); n != 2 {
		t.Errorf("%d statements are stored after a change by another device, want 2", n)
	}
	// A change on an epoch that the burst has ended is reported.
	if raws, err = behind.Set(id, func(s *appspec.Spec) { s.Replicas = 7 }); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Apply(raws[0], testNow); !errors.Is(err, ErrStale) {
		t.Errorf("a change in a superseded epoch: got %v, want ErrStale", err)
	}
	if len(s.omitted) != 1 || s.omitted[0].ID != mustID(t, raws[0], w) {
		t.Errorf("the reported omissions are %+v, want only the stale change", s.omitted)
	}
}

func mustDoc(t interface {
	Helper()
	Fatal(...any)
}, id string) appspec.DocID {
	t.Helper()
	d, err := appspec.ParseDocID(id)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// Keys of a newer version are kept and relayed, and respected if they are critical.
func TestUnknownKeys(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	a := w.author("olga", nil)
	critical, _ := stmt.Marshal([]string{"tpm", "name"})
	id, raws, err := a.Create(appspec.Spec{Name: "hello", Unknown: map[string][]byte{"tpm": {0xf5}, "critical": critical}})
	if err != nil {
		t.Fatal(err)
	}
	more, err := a.Set(id, func(s *appspec.Spec) { s.Replicas = 3 })
	if err != nil {
		t.Fatal(err)
	}
	s := w.state()
	applyAll(s, append(append(w.raws, raws...), more...))
	got, _ := s.View().Instance(id)
	if string(got.Unknown["tpm"]) != "\xf5" || fmt.Sprint(got.Critical) != "[tpm]" || got.Replicas != 3 {
		t.Fatalf("unknown %x, critical %v", got.Unknown, got.Critical)
	}
}

// Many States can apply statements that were checked once, with the same result as Apply.
func TestApplyVerifiedIsApply(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := history(t, true)
		raws := shuffled(t, w.raws)
		a, b, c := w.state(), w.state(), w.state()
		for _, raw := range raws {
			v, err := stmt.Check(raw, w.net)
			if err != nil {
				t.Fatalf("check: %v", err)
			}
			changed, err := a.Apply(raw, time.Time{})
			for _, s := range []*State{b, c} {
				if got, gotErr := s.ApplyVerified(v, time.Time{}); got != changed || (err == nil) != (gotErr == nil) {
					t.Fatalf("ApplyVerified = %v, %v; Apply = %v, %v", got, gotErr, changed, err)
				}
			}
			if a.Fingerprint() != b.Fingerprint() {
				t.Fatal("fingerprints of equal states differ")
			}
		}
		if render(a.View()) != render(b.View()) || render(b.View()) != render(c.View()) {
			t.Fatal("views differ")
		}
	})
}

func TestApplyVerifiedRefusesOtherNetworks(t *testing.T) {
	w, other := newWorld(t), stmt.NewNetworkID("other", pub("root"))
	raw, err := stmt.SignMember(keyOf("root"), other, stmt.MemberBody{Key: pub("n1"), Role: stmt.RoleNode}, nil, 1, 1)
	if err != nil {
		t.Fatal(err)
	}
	foreign, err := stmt.Check(raw, other)
	if err != nil {
		t.Fatal(err)
	}
	for name, v := range map[string]stmt.Verified{"zero": {}, "foreign": foreign} {
		if _, err := w.state().ApplyVerified(v, time.Time{}); !errors.Is(err, stmt.ErrNetwork) {
			t.Errorf("%s: %v", name, err)
		}
	}
	forged := append([]byte(nil), raw...)
	forged[len(forged)-1] ^= 1
	if v, err := stmt.Check(forged, other); !errors.Is(err, stmt.ErrSignature) || v.Statement() != nil {
		t.Errorf("forged: %v, %v", v, err)
	}
}
