package state

import (
	"errors"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/stmt"
)

func (w *world) setWebhooks(by string, seq uint64, node string) []byte {
	return w.must(SignWebhooks(keyOf(by), w.net, Webhooks{Seq: seq, Box: []byte("box"), Nodes: []stmt.Key{pub(node)}}))
}

func TestOnlyOwnersHaveWebhooks(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	w.admit("n1", stmt.RoleNode)
	s := w.merged()
	for who, want := range map[string]error{"olga": nil, "n1": ErrNotMember, "a limited key": ErrNotMember} {
		if _, err := s.Apply(w.setWebhooks(who, 1, "n1"), time.Time{}); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", who, err, want)
		}
	}
	if list := s.View().WebhooksFor(pub("n1")); len(list) != 1 || list[0].Owner != pub("olga") {
		t.Errorf("got %v", list)
	}
	w.member(stmt.MemberBody{Key: pub("olga"), Revoked: true})
	if list := w.merged().View().WebhooksFor(pub("n1")); len(list) != 0 {
		t.Errorf("a removed owner still has %v", list)
	}
}

func TestTheLastWebhooksWinInAnyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		w.admit("olga", stmt.RoleOwner)
		for seq, node := range []string{"n1", "n2", "n3"} {
			w.setWebhooks("olga", uint64(seq), node)
		}
		got := w.state()
		for _, raw := range rapid.Permutation(w.raws).Draw(t, "order") {
			if _, err := got.Apply(raw, time.Time{}); err != nil && !Transient(err) {
				t.Fatal(err)
			}
		}
		if last, _ := got.View().WebhooksBy(pub("olga")); got.Fingerprint() != w.merged().Fingerprint() || last.Nodes[0] != pub("n3") {
			t.Fatalf("got %v", last)
		}
	})
}
