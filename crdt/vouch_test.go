package crdt

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

func (w *world) vouch(by string, v appspec.Vouch) []byte {
	return w.must(SignVouch(keyOf(by), w.net, v))
}

// vouchedWorld has an instance that names the auditor as its host, and a claim on it by n1 and by n2.
func vouchedWorld(t *testing.T) (w *world, id string) {
	w = newWorld(t)
	for name, role := range map[string]stmt.Role{"olga": stmt.RoleOwner, "auditor": stmt.RoleOwner, "n1": stmt.RoleNode, "n2": stmt.RoleNode} {
		w.admit(name, role)
	}
	id = w.createSpec(w.author("olga", nil), appspec.Spec{Name: "db", Replicas: 2, Operators: []stmt.Key{pub("auditor")}})
	for slot, node := range []string{"n1", "n2"} {
		w.claim(node, 1, 1, Claim{Instance: id, Owner: pub("olga"), Slot: slot, Generation: 1, Phase: ClaimRunning}, false)
	}
	return w, id
}

func TestOnlyTheVouchOfANamedKeyLetsAClaimCount(t *testing.T) {
	w, id := vouchedWorld(t)
	w.vouch("n2", appspec.Vouch{Node: pub("n2"), Seq: 1})
	w.vouch("olga", appspec.Vouch{Node: pub("n2"), Seq: 1})
	s := w.merged()
	apply := func(raw []byte) *View {
		if _, err := s.Apply(raw, time.Time{}); err != nil {
			t.Fatal(err)
		}
		return s.View()
	}
	if claims := s.View().Claims(id); len(claims) != 0 {
		t.Fatalf("without the auditor's vouch: %v", claims)
	}
	v := apply(w.vouch("auditor", appspec.Vouch{Node: pub("n1"), Memory: 1 << 30, Seq: 1}))
	spec, _ := v.Instance(id)
	if vouch, _ := spec.VouchFor(pub("n1")); len(v.Claims(id)) != 1 || v.Claims(id)[0].Node != pub("n1") || vouch.Memory != 1<<30 {
		t.Errorf("with it: %v, %+v", v.Claims(id), vouch)
	}
	doc, _ := appspec.ParseDocID(id)
	for name, proof := range map[string][][]byte{"mesh": s.MeshStatements(pub("olga")), "claims": s.ClaimStatements(doc)} {
		reader := &world{t: t, net: w.net, root: w.root, most: defaultLimits, raws: proof}
		if got := reader.merged().View(); !got.MayRun(&spec, pub("n1")) || got.MayRun(&spec, pub("n2")) {
			t.Errorf("the %s statements do not prove the vouch", name)
		}
	}
	v = apply(w.vouch("auditor", appspec.Vouch{Node: pub("n1"), Withdrawn: true, Had: []appspec.DocID{doc}, Seq: 2}))
	if len(v.Claims(id)) != 0 || len(v.Stranded(id)) != 1 {
		t.Errorf("after its withdrawal, %v count and %v are stranded", v.Claims(id), v.Stranded(id))
	}
	if v = apply(w.vouch("auditor", appspec.Vouch{Node: pub("n2"), Withdrawn: true, Seq: 1})); len(v.Stranded(id)) != 1 {
		t.Errorf("a node that never had the data holds the instance up: %v", v.Stranded(id))
	}
}

func TestVouchesMergeInAnyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		w.most.vouches = 3
		w.admit("auditor", stmt.RoleOwner)
		w.createSpec(w.author("auditor", nil), appspec.Spec{Name: "db"})
		for range 12 {
			w.vouch("auditor", appspec.Vouch{Node: pub(fmt.Sprint(rapid.IntRange(0, 5).Draw(t, "node"))), Seq: rapid.Uint64Range(1, 3).Draw(t, "seq"), Withdrawn: rapid.Bool().Draw(t, "gone")})
		}
		if rapid.Bool().Draw(t, "revoked") {
			w.member(stmt.MemberBody{Key: pub("auditor"), Revoked: true})
		}
		want, got := w.merged(), w.state()
		for _, raw := range rapid.Permutation(w.raws).Draw(t, "order") {
			if _, err := got.Apply(raw, time.Time{}); err != nil && !Transient(err) {
				t.Fatal(err)
			}
			got.View()
		}
		if got.Fingerprint() != want.Fingerprint() || len(got.Held()) != len(want.Held()) || len(got.View().VouchesBy(pub("auditor")).List) > 3 ||
			fmt.Sprint(got.View().Instances()) != fmt.Sprint(want.View().Instances()) {
			t.Fatalf("%v, but in another order %v", want.View().Vouchers(), got.View().Vouchers())
		}
	})
}

func TestOnlyTheNamedHostsOfAllSlotsEndTheRightsOfALeavingOne(t *testing.T) {
	w, _ := vouchedWorld(t)
	au := w.author("olga", w.raws)
	id := w.createSpec(au, appspec.Spec{Name: "web", Replicas: 2, Operators: []stmt.Key{pub("n1")}, Leaving: []stmt.Key{pub("n2")}})
	first, _ := w.merged().View().Instance(id)
	mayRun := func() bool {
		v := w.merged().View()
		spec, _ := v.Instance(id)
		return v.MayRun(&spec, pub("n2"))
	}
	for n, step := range []struct {
		node string
		slot int
		want bool
	}{{"n1", 0, true}, {"n2", 1, true}, {"n1", 1, false}} {
		w.claim(step.node, 1, uint64(2+n), Claim{Instance: id, Owner: pub("olga"), Slot: step.slot, Phase: ClaimRunning, Release: ReleaseState{Left: first.LeavingTag()}}, false)
		if mayRun() != step.want {
			t.Fatalf("the leaving node has the wrong rights after %+v", step)
		}
	}
	for range 2 { // back, and forth again
		raws, err := au.Set(id, func(s *appspec.Spec) { s.Operators, s.Leaving = s.Leaving, s.Operators })
		if err != nil {
			t.Fatal(err)
		}
		w.raws = append(w.raws, raws...)
	}
	if !mayRun() {
		t.Error("the claims from an earlier change of hosts have ended this one")
	}
}
