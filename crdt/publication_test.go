package crdt

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/stmt"
)

// publish signs a publication, or for the pack "" a withdrawal.
func (w *world) publish(by string, slot int, seq uint64, pack string) []byte {
	p := Publication{Slot: slot, Seq: seq, Pack: pack}
	if pack != "" {
		p.Proof = "proof"
	}
	return w.must(SignPublication(keyOf(by), w.net, p))
}

func TestOnlyOwnersPublish(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	w.admit("n1", stmt.RoleNode)
	s := w.merged()
	for who, want := range map[string]error{"olga": nil, "n1": ErrNotMember, "a limited key": ErrNotMember} {
		if _, err := s.Apply(w.publish(who, 0, 1, fallbackPack), time.Time{}); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", who, err, want)
		}
	}
	if list := s.View().Publications(); len(list) != 1 || list[0].Owner != pub("olga") {
		t.Errorf("got %v", list)
	}
	for name, body := range map[string]stmt.MemberBody{
		"ended":   {Key: pub("olga"), Role: stmt.RoleOwner, Ended: true, Quota: stmt.Quota{Instances: 1, Replicas: 1, CPUs: 1, Memory: 1, Disk: 1}},
		"revoked": {Key: pub("olga"), Revoked: true},
	} {
		later := *w
		later.member(body)
		if list := later.merged().View().Publications(); len(list) != 0 {
			t.Errorf("the %s owner still publishes %v", name, list)
		}
	}
}

func TestPublicationsMergeInAnyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		w.admit("olga", stmt.RoleOwner)
		last := map[int]string{}
		for seq := range uint64(8) {
			slot, pack := rapid.IntRange(0, 2).Draw(t, "slot"), rapid.SampledFrom([]string{fallbackPack, ""}).Draw(t, "pack")
			w.publish("olga", slot, seq, pack)
			last[slot] = pack
		}
		want, got := w.merged(), w.state()
		for _, raw := range rapid.Permutation(w.raws).Draw(t, "order") {
			if _, err := got.Apply(raw, time.Time{}); err != nil && !Transient(err) {
				t.Fatal(err)
			}
			got.View()
		}
		slots, _ := got.View().PublicationsBy(pub("olga"))
		packs := map[int]string{}
		for _, p := range slots {
			packs[p.Slot] = p.Pack
		}
		if got.Fingerprint() != want.Fingerprint() || len(got.Held()) != len(want.Held()) || fmt.Sprint(packs) != fmt.Sprint(last) {
			t.Fatalf("got %v, want %v", packs, last)
		}
	})
}
