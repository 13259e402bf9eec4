package crdt

import (
	"errors"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/stmt"
)

func (w *world) setSealed(by string, slot uint64, seq uint64, node string) []byte {
	return w.must(SignSealed(keyOf(by), w.net, Sealed{Slot: slot, Seq: seq, Box: []byte("box"), Nodes: []stmt.Key{pub(node)}}))
}

func TestOnlyOwnersHaveSealedRegisters(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	w.admit("n1", stmt.RoleNode)
	s := w.merged()
	for who, want := range map[string]error{"olga": nil, "n1": ErrNotMember, "a limited key": ErrNotMember} {
		if _, err := s.Apply(w.setSealed(who, 0, 1, "n1"), time.Time{}); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", who, err, want)
		}
	}
	if list := s.View().SealedFor(pub("n1"), 0); len(list) != 1 || list[0].Owner != pub("olga") {
		t.Errorf("got %v", list)
	}
	w.member(stmt.MemberBody{Key: pub("olga"), Revoked: true})
	if list := w.merged().View().SealedFor(pub("n1"), 0); len(list) != 0 {
		t.Errorf("a removed owner still has %v", list)
	}
}

func TestTheLastStatementOfEachSealedSlotWinsInAnyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		w.admit("olga", stmt.RoleOwner)
		for seq, node := range []string{"n1", "n2", "n3"} {
			w.setSealed("olga", 0, uint64(seq), node)
			w.setSealed("olga", 7, uint64(3-seq), node)
		}
		got := w.state()
		for _, raw := range rapid.Permutation(w.raws).Draw(t, "order") {
			if _, err := got.Apply(raw, time.Time{}); err != nil && !Transient(err) {
				t.Fatal(err)
			}
		}
		if last, _ := got.View().SealedBy(pub("olga")); got.Fingerprint() != w.merged().Fingerprint() || last[0].Nodes[0] != pub("n3") || last[1].Nodes[0] != pub("n1") {
			t.Fatalf("got %v", last)
		}
	})
}

func TestTheLowestSealedSlotsStayInAnyOrder(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	up, down := w.merged(), w.merged()
	var raws [][]byte
	for slot := range uint64(maxSealed + 2) {
		raws = append(raws, w.setSealed("olga", slot, 1, "n1"))
	}
	for n, raw := range raws {
		_, errUp := up.Apply(raw, time.Time{})
		if _, err := down.Apply(raws[len(raws)-1-n], time.Time{}); err != nil || errors.Is(errUp, ErrQuota) != (n >= maxSealed) {
			t.Fatalf("statement %d: %v, %v", n, errUp, err)
		}
	}
	if all, _ := down.View().SealedBy(pub("olga")); len(all) != maxSealed || up.Fingerprint() != down.Fingerprint() {
		t.Errorf("the states differ, and one has %d registers", len(all))
	}
}
