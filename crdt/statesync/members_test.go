package statesync

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// An expired invite admits no new key. Its members stay, even after losing their disk, and a
// newcomer whose ticket names them accepts them.
func TestInviteBoundsJoining(t *testing.T) {
	w, ctx := newWorld(t), context.Background()
	seed := keyOf("invite").Seed()
	invite, err := stmt.NewInvite(keyOf("root"), w.net, seed, stmt.InviteBody{Roles: []stmt.Role{stmt.RoleNode}, Expires: testNow.Unix()})
	if err != nil {
		t.Fatal(err)
	}
	admission := func(name string) []byte {
		return w.must(stmt.SignMember(keyOf("invite"), w.net, stmt.MemberBody{Key: pub(name), Role: stmt.RoleNode}, invite, 0, 0))
	}
	open := func(name string, now time.Time) *Replica {
		r, err := Open(ReplicaConfig{Dir: t.TempDir(), Key: keyOf(name), Network: w.net, Root: w.root, Engine: crdt.NewModel(), Now: func() time.Time { return now }})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = r.Close() })
		return r
	}
	after := testNow.Add(time.Hour)
	old := open("old", after)
	if _, err := old.Submit(ctx, admission("old")); err != nil || !old.View().IsMember(pub("old"), stmt.RoleNode) {
		t.Errorf("a member that lost its disk cannot start: %v", err)
	}
	if _, err := old.Submit(ctx, admission("late")); !errors.Is(err, stmt.ErrExpired) {
		t.Errorf("a new key with an expired invite: got %v, want ErrExpired", err)
	}
	fresh := open("fresh", after)
	if _, _, err := fresh.Admit(ctx, admission("old"), stmt.Key{}); !errors.Is(err, stmt.ErrExpired) {
		t.Errorf("an expired invite for a key that the ticket does not name: got %v, want ErrExpired", err)
	}
	if _, _, err := fresh.Admit(ctx, admission("late"), pub("old")); !errors.Is(err, stmt.ErrExpired) {
		t.Errorf("an expired invite, when the ticket names a different key: got %v, want ErrExpired", err)
	}
	if key, role, err := fresh.Admit(ctx, admission("old"), pub("old")); err != nil || key != pub("old") || role != stmt.RoleNode {
		t.Errorf("a newcomer did not admit the node that its ticket names: %v", err)
	}
	if _, _, err := fresh.Admit(ctx, admission("old"), stmt.Key{}); err != nil {
		t.Errorf("a member is refused: %v", err)
	}
	if _, err := fresh.Submit(ctx, w.member(stmt.MemberBody{Key: pub("old"), Revoked: true})); err != nil {
		t.Fatal(err)
	}
	if _, _, err := fresh.Admit(ctx, admission("old"), pub("old")); err == nil {
		t.Error("a revoked key was admitted because the ticket names it")
	}
}

// rootReplica returns a replica that has the network's root key.
func (w *world) rootReplica(t *testing.T) *Replica {
	t.Helper()
	r, err := Open(ReplicaConfig{
		Dir: t.TempDir(), Key: keyOf("home"), Network: w.net, Root: w.root, RootKey: keyOf("root"), Engine: crdt.NewModel(), Now: func() time.Time { return testNow },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

// joinBy creates an invite, and returns a function that signs admissions by it.
func (w *world) joinBy(t *testing.T, name string, roles ...stmt.Role) func(key string, role stmt.Role) []byte {
	t.Helper()
	invite, err := stmt.NewInvite(keyOf("root"), w.net, keyOf(name).Seed(), stmt.InviteBody{Roles: roles, Expires: testNow.Add(time.Hour).Unix()})
	if err != nil {
		t.Fatal(err)
	}
	return func(key string, role stmt.Role) []byte {
		return w.must(stmt.SignMember(keyOf(name), w.net, stmt.MemberBody{Key: pub(key), Role: role}, invite, 0, 0))
	}
}

// A removed owner has no instances, whatever invites it has. Readmission restores them, in any
// order of arrival.
func TestOwnerIsRemovedAndReadmitted(t *testing.T) {
	w, ctx := newWorld(t), context.Background()
	join, again := w.joinBy(t, "invite", stmt.RoleOwner), w.joinBy(t, "other", stmt.RoleOwner, stmt.RoleOperator)
	r := w.rootReplica(t)
	submit := func(raws ...[]byte) {
		t.Helper()
		if _, err := r.Submit(ctx, raws...); err != nil {
			t.Fatal(err)
		}
	}
	submit(join("olga", stmt.RoleOwner))
	a := w.author("olga", nil)
	id, raws, err := a.Create(appspec.Spec{Name: "hello", Replicas: 2})
	if err != nil {
		t.Fatal(err)
	}
	submit(raws...)
	device, err := a.SetDevice(crdt.Device{Key: pub("phone")})
	if err != nil {
		t.Fatal(err)
	}
	submit(device...)
	check := func(when string, in bool, q stmt.Quota) {
		t.Helper()
		v := r.View()
		_, lives := v.Instance(id)
		if lives != in || v.OwnerAllowed(pub("olga")) != in || v.SpeaksFor(pub("phone"), pub("olga")) != in || v.Revoked(pub("olga")) == in || v.Deleted(pub("olga"), id) {
			t.Errorf("%s: instance %v, owner %v, want %v", when, lives, v.OwnerAllowed(pub("olga")), in)
		}
		if got, _ := v.Quota(pub("olga")); in && got != q {
			t.Errorf("%s: quota %+v", when, got)
		}
		// Another replica gets all statements in reverse order, some of them twice.
		s := w.state()
		held := slices.Concat(statementsOf(r), raws)
		slices.Reverse(held)
		for range 3 {
			applyAll(s, held)
		}
		if _, there := s.View().Instance(id); there != in {
			t.Errorf("%s: on another replica, instance exists is wrongly %v", when, there)
		}
	}
	check("at first", true, stmt.Quota{})
	if err := r.EndOwner(ctx, pub("olga")); err != nil {
		t.Fatal(err)
	}
	check("taken out", false, stmt.Quota{})
	submit(again("olga", stmt.RoleOperator))
	check("with another ticket", false, stmt.Quota{})
	if got := r.Memberships(); len(got) != 1 || !got[0].Removed || !got[0].Returns || len(got[0].Roles) != 0 {
		t.Errorf("memberships %+v", got)
	}
	few := stmt.Quota{Replicas: 3}
	if err := r.AdmitOwner(ctx, pub("olga"), stmt.RoleOwner, few); err != nil {
		t.Fatal(err)
	}
	check("admitted again", true, few)
	if err := r.AdmitOwner(ctx, pub("olga"), stmt.RoleOperator, stmt.Quota{}); err != nil {
		t.Fatal(err)
	}
	check("without a bound", true, stmt.Quota{})
	if err := r.EndOwner(ctx, pub("olga")); err != nil {
		t.Fatal(err)
	}
	check("taken out as an operator", false, stmt.Quota{})
	if err := r.RevokeMember(ctx, pub("olga")); err != nil {
		t.Fatal(err)
	}
	if err := r.AdmitOwner(ctx, pub("olga"), stmt.RoleOwner, few); !errors.Is(err, crdt.ErrStale) {
		t.Errorf("readmitting a permanently revoked owner: got %v, want ErrStale", err)
	}
}

// statementsOf returns a replica's member statements.
func statementsOf(r *Replica) (out [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return storedWhere(r.state.State, func(st *stmt.Statement) bool { return st.Kind == stmt.KindMember })
}

// A stopped invite admits nobody but keeps its members. A revoked invite removes them too.
func TestInviteIsRevoked(t *testing.T) {
	w, ctx := newWorld(t), context.Background()
	join := w.joinBy(t, "invite", stmt.RoleOwner, stmt.RoleNode)
	r := w.rootReplica(t)
	if _, err := r.Submit(ctx, join("olga", stmt.RoleOwner), join("nora", stmt.RoleNode)); err != nil {
		t.Fatal(err)
	}
	is := func(want bool) {
		t.Helper()
		if v := r.View(); v.IsMember(pub("olga"), stmt.RoleOwner) != want || v.IsMember(pub("nora"), stmt.RoleNode) != want {
			t.Errorf("olga %v, nora %v, want %v", v.Roles(pub("olga")), v.Roles(pub("nora")), want)
		}
	}
	if err := r.StopInvite(ctx, pub("invite")); err != nil {
		t.Fatal(err)
	}
	is(true)
	if _, err := r.Submit(ctx, join("otto", stmt.RoleOwner)); !errors.Is(err, stmt.ErrExpired) {
		t.Errorf("a new owner with a stopped invite: got %v, want ErrExpired", err)
	}
	if _, _, err := r.Admit(ctx, join("nick", stmt.RoleNode), stmt.Key{}); !errors.Is(err, stmt.ErrExpired) {
		t.Errorf("a new node with a stopped invite: got %v, want ErrExpired", err)
	}
	if _, _, err := r.Admit(ctx, join("nora", stmt.RoleNode), stmt.Key{}); err != nil {
		t.Errorf("a member is refused: %v", err)
	}
	invites := r.Invites()
	if len(invites) != 1 || len(invites[0].Members) != 2 || len(invites[0].Stopped) != 3 || invites[0].Ended || len(invites[0].Roles) != 2 {
		t.Errorf("invites %+v", invites)
	}
	if got := r.Memberships(); len(got) != 2 || len(got[0].Admissions) != 1 || got[0].Admissions[0].Invite != pub("invite") {
		t.Errorf("memberships %+v", got)
	}
	if err := r.RevokeInvite(ctx, pub("invite")); err != nil {
		t.Fatal(err)
	}
	is(false)
	if err := r.AdmitOwner(ctx, pub("olga"), stmt.RoleOwner, stmt.Quota{}); err != nil || !r.View().OwnerAllowed(pub("olga")) {
		t.Errorf("the root cannot readmit an owner whose invite was revoked: %v", err)
	}
}

// A base name survives its node's removal only if every revocation lists it.
func TestNamesOfBasesOutliveTheirNode(t *testing.T) {
	ctx := context.Background()
	for _, tt := range []struct {
		name string
		keep bool
	}{{"kept", true}, {"dropped", false}} {
		w := newWorld(t)
		r := w.rootReplica(t)
		base := w.must(stmt.SignBase(keyOf("nora"), w.net, stmt.BaseBody{Name: "debian:12", CID: "some"}, 1, 7))
		if _, err := r.Submit(ctx, w.member(stmt.MemberBody{Key: pub("nora"), Role: stmt.RoleNode}), base); err != nil {
			t.Fatal(err)
		}
		var keep []stmt.BaseBody
		if tt.keep {
			keep = r.View().BasesOf(pub("nora"))
		}
		if err := r.ForgetNode(ctx, pub("nora"), keep); err != nil {
			t.Fatal(err)
		}
		want := 0
		if tt.keep {
			want = 1
		}
		if got := r.View().Bases(); len(got) != want || want == 1 && (got[0].Name != "debian:12" || got[0].CID != "some" || got[0].Publisher != pub("nora")) {
			t.Errorf("%s: %+v", tt.name, got)
		}
		if _, err := r.Submit(ctx, w.must(stmt.SignBase(keyOf("nora"), w.net, stmt.BaseBody{Name: "debian:12", CID: "evil"}, 1, 8))); err == nil {
			t.Errorf("%s: a base name from a removed node was accepted", tt.name)
		}
		if err := r.RevokeMember(ctx, pub("nora")); err != nil || len(r.View().Bases()) != 0 {
			t.Errorf("%s: %v, %+v", tt.name, err, r.View().Bases())
		}
	}
}
