package crdt

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

func publicInvite(budget uint64) stmt.InviteBody {
	return stmt.InviteBody{Public: true, Budget: budget}
}

// Replicas that get any statements in any order agree after anti-entropy, and stay within the budgets.
func TestBudgetsConverge(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := history(t, false)
		budgets := map[stmt.Key]bool{}
		for _, name := range []string{"olga", "otto", "n1", "n2"} {
			role := stmt.RoleOwner
			if name[0] == 'n' {
				role = stmt.RoleNode
			}
			for range rapid.IntRange(1, 2).Draw(t, "changes of the budget") {
				w.member(stmt.MemberBody{Key: pub(name), Role: role, Budget: memberCost + rapid.Uint64Range(1, 30<<10).Draw(t, "budget")})
			}
			budgets[pub(name)] = true
		}
		for i := range rapid.IntRange(0, 4).Draw(t, "vouches") {
			w.must(SignVouch(keyOf("olga"), w.net, appspec.Vouch{Node: pub(fmt.Sprint("n", i%3)), Seq: uint64(i)}))
		}
		for i := range rapid.IntRange(0, 4).Draw(t, "publications") {
			w.publish("olga", i%3, uint64(i), []string{fallbackPack, ""}[i/3])
		}
		states := []*State{w.state(), w.state(), w.state()}
		for i, s := range states {
			for _, raw := range shuffled(t, w.raws) {
				now := time.Time{}
				if st, _ := stmt.Reread(raw); i == 0 && st.Kind != stmt.KindMember {
					now = testNow // by gossip
				}
				_, _ = s.Apply(raw, now)
				for key := range budgets {
					if budget := s.View().Budget(key); budget > 0 && s.usage(key) > max(budget, s.fixedCost(key)) {
						t.Fatalf("%s uses %d of %d bytes", key, s.usage(key), budget)
					}
				}
			}
		}
		for round := 0; states[0].Fingerprint() != states[1].Fingerprint() || states[1].Fingerprint() != states[2].Fingerprint(); round++ {
			if round == 10 {
				t.Fatalf("no agreement:\n%s\n%s\n%s", render(states[0].View()), render(states[1].View()), render(states[2].View()))
			}
			for i, s := range states {
				applyAll(s, states[(i+1)%3].Held())
				applyAll(states[(i+1)%3], s.Held())
			}
		}
		fresh := w.state()
		applyAll(fresh, states[0].Held())
		for _, s := range states {
			if want, got := render(fresh.View()), render(s.View()); want != got || s.Fingerprint() != fresh.Fingerprint() {
				t.Fatalf("a new replica has\n%s\nand an old one\n%s", want, got)
			}
		}
	})
}

func TestWhoHasWhichBudget(t *testing.T) {
	w := newWorld(t)
	small, large := w.joinBy("a", publicInvite(100), "sam", stmt.RoleOwner), w.joinBy("b", publicInvite(200), "sam", stmt.RoleNode)
	byRoot := func(budget uint64) []byte {
		return w.member(stmt.MemberBody{Key: pub("sam"), Role: stmt.RoleOwner, Budget: budget})
	}
	for _, tt := range []struct {
		name string
		raws [][]byte
		want uint64
	}{
		{"one public ticket", [][]byte{small}, 100},
		{"two public tickets", [][]byte{small, large}, 200},
		{"a private ticket too", [][]byte{small, w.joinBy("c", stmt.InviteBody{}, "sam", stmt.RoleOwner)}, 0},
		{"the root's budget", [][]byte{large, byRoot(150)}, 150},
		{"the root has lifted it", [][]byte{large, byRoot(150), byRoot(0)}, 0},
	} {
		s := w.state()
		applyAll(s, tt.raws)
		if s.View().Budget(pub("sam")) != tt.want {
			t.Errorf("%s: the budget is %d, want %d", tt.name, s.View().Budget(pub("sam")), tt.want)
		}
	}
	s := w.state()
	applyAll(s, [][]byte{small, w.joinBy("a", publicInvite(100), "root", stmt.RoleOwner), w.joinBy("c", stmt.InviteBody{}, "fred", stmt.RoleNode)})
	if v := s.View(); v.Budget(w.root) != 0 || v.Rank(pub("sam")) <= v.Rank(pub("fred")) {
		t.Errorf("the root has a budget of %d; a stranger has rank %d, and a friend %d", v.Budget(w.root), v.Rank(pub("sam")), v.Rank(pub("fred")))
	}
}

func TestAnInviteHasItsOwnLimit(t *testing.T) {
	w := newWorld(t)
	s := w.state()
	admit := func(now time.Time) (n int) {
		for i := range 10 {
			if changed, _ := s.Apply(w.joinBy("a", stmt.InviteBody{Public: true, Limit: 3}, fmt.Sprint("m", i), stmt.RoleOwner), now); changed {
				n++
			}
		}
		return n
	}
	if first, relayed := admit(testNow), admit(time.Time{}); first != 3 || relayed != 3 {
		t.Errorf("%d admissions at first hand, and %d more from peers; want 3 and 3", first, relayed)
	}
}

// stranger is an owner with the default budget, who submits to one node.
type stranger struct {
	*Author
	node Local
}

func newStranger(w *world) stranger {
	s := stranger{w.author("sam", nil), Local{w.state()}}
	s.Frugal = true
	applyAll(s.node.State, [][]byte{w.joinBy("a", publicInvite(DefaultBudget), "sam", stmt.RoleOwner)})
	return s
}

func (s stranger) submit(raws [][]byte, err error) error {
	var sts []*stmt.Statement
	for _, raw := range raws {
		st, perr := stmt.Peek(raw, s.node.network)
		sts, err = append(sts, st), errors.Join(err, perr)
	}
	if err == nil {
		err = s.node.CheckRoom(sts)
	}
	for i := 0; err == nil && i < len(sts); i++ {
		err = s.node.ApplyTrusted(sts[i], nil, testNow)
	}
	return err
}

func TestAnOwnerAtItsBudgetLosesNothingAndCanMakeRoom(t *testing.T) {
	w := newWorld(t)
	s := newStranger(w)
	spec := appspec.Spec{
		Name: "web", Replicas: 1, SSHKeys: []string{strings.Repeat("k", 100)},
		Pack: testPack,
		Env:  map[string]string{"A": "1", "B": "2"},
	}
	var ids []string
	for {
		before := s.node.Fingerprint()
		id, raws, err := s.Create(spec)
		if err = s.submit(raws, err); err == nil {
			ids = append(ids, id)
			continue
		}
		if !errors.As(err, new(*BudgetError)) || s.node.Fingerprint() != before {
			t.Fatalf("error %v; the state has changed: %v", err, s.node.Fingerprint() != before)
		}
		break
	}
	if n := len(s.node.View().Instances()); n != len(ids) || n < 20 {
		t.Fatalf("%d of %d instances are stored; want at least 20", n, len(ids))
	}
	s.Author = w.author("sam", s.node.OwnerStatements(pub("sam")))
	s.Frugal = true
	for i := range 100 {
		if err := s.submit(s.Set(ids[0], func(s *appspec.Spec) { s.Restart = uint64(i + 1) })); err != nil {
			t.Fatalf("change %d: %v", i, err)
		}
	}
	if err := errors.Join(s.submit(s.Delete(ids[0])), s.submit(s.Delete(ids[1]))); err != nil {
		t.Fatal(err)
	}
	if _, raws, err := s.Create(spec); s.submit(raws, err) != nil {
		t.Fatal("a deletion made no room")
	}
}

func TestDeletionsTakeLittleOfABudget(t *testing.T) {
	s := newStranger(newWorld(t))
	const deletions = 2*fullPage + 10
	for range deletions {
		id, raws, err := s.Create(appspec.Spec{Name: "task", Pack: testPack})
		if err := errors.Join(s.submit(raws, err), s.submit(s.Delete(id))); err != nil {
			t.Fatal(err)
		}
	}
	if each := (s.node.Usage(pub("sam")) - memberCost) / deletions; each > 140 || len(s.node.View().Instances()) > 0 {
		t.Errorf("a deletion takes %d bytes; %d instances are left", each, len(s.node.View().Instances()))
	}
}

func TestADelegateChangesTheSpecOfAnOwnerWithABudget(t *testing.T) {
	w := newWorld(t)
	s := newStranger(w)
	id, raws, err := s.Create(appspec.Spec{Name: "web", Delegates: []stmt.Key{pub("ci")}, Pack: testPack})
	if err := s.submit(raws, err); err != nil {
		t.Fatal(err)
	}
	for replicas := 1; replicas <= 3; replicas++ {
		ci := w.delegate("ci", "sam", s.node.OwnerStatements(pub("sam")))
		ci.Frugal = true
		if err := s.submit(ci.Set(id, func(s *appspec.Spec) { s.Replicas = replicas })); err != nil {
			t.Fatal(err)
		}
	}
	if got, _ := s.node.View().Instance(id); got.Replicas != 3 {
		t.Errorf("%d replicas, want 3", got.Replicas)
	}
}

func TestANodeStopsClaimingBeforeItsBudgetIsFull(t *testing.T) {
	w := newWorld(t)
	s, own := w.state(), NewRegisters(keyOf("n1"), w.net, 0)
	applyAll(s, [][]byte{w.joinBy("a", publicInvite(DefaultBudget), "n1", stmt.RoleNode)})
	publish := func(sts []stmt.Verified, err error) {
		t.Helper()
		for _, v := range sts {
			_, aerr := s.ApplyVerified(v, testNow)
			err = errors.Join(err, aerr)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	isFull := func() bool { n, _ := s.View().Node(pub("n1")); return n.Full }
	publish(own.Node(s, Node{Holds: slices.Repeat([]string{testPack}, 96)}))
	var claims []Claim
	for i := range ClaimsWithin(DefaultBudget) + 1 {
		claims = append(claims, Claim{Instance: appspec.InstanceID(pub("olga"), pub("dev"), uint64(i)).String(), Owner: pub("olga"), Pack: testPack, Reason: strings.Repeat("r", 256), SSHHostKey: strings.Repeat("k", 250)})
	}
	publish(own.Claims(s, claims[2:]))
	if isFull() {
		t.Error("the node is full too early")
	}
	publish(own.Claims(s, claims[1:]))
	if _, err := own.Claims(s, claims); !errors.Is(err, ErrQuota) || !isFull() || len(claims) != 33 {
		t.Errorf("claim %d: %v; full: %v", len(claims), err, isFull())
	}
}
