package crdt

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// recorded is an instance of olga, with the delegate ci.
type recorded struct {
	*world
	olga *Author
	spec appspec.Spec
}

func newRecorded(w *world, budget uint64) *recorded {
	w.member(stmt.MemberBody{Key: pub("olga"), Role: stmt.RoleOwner, Budget: budget})
	r := &recorded{world: w, olga: w.author("olga", nil)}
	_, raws, err := r.olga.Create(appspec.Spec{Name: "web", Delegates: []stmt.Key{pub("ci")}, Pack: testPack, Env: map[string]string{"A": ""}})
	r.keep(raws, err)
	r.spec = r.olga.Instances()[0]
	return r
}

func (r *recorded) keep(raws [][]byte, err error) [][]byte {
	if err != nil {
		r.t.Fatalf("sign: %v", err)
	}
	r.raws = append(r.raws, raws...)
	return raws
}

// sign adds a record. Number 20 drops those from 3 on.
func (r *recorded) sign(key string, number, secrets int) [][]byte {
	record := Record{Number: number, Author: pub("olga"), Time: testNow, Verb: "ship", Spec: r.spec}
	if number == 20 {
		record.DropsFrom = 3
	}
	for n := range secrets {
		record.Secrets = append(record.Secrets, SecretChange{Was: KeptSecret{Name: fmt.Sprint("S", n), Box: bytes.Repeat([]byte{1}, 4500)}})
	}
	return r.keep(r.delegate(key, "olga", nil).SignRecord(record))
}

func (r *recorded) merge() *State {
	s := r.state()
	applyAll(s, r.raws)
	return s
}

func (r *recorded) numbers() (list []int) {
	for _, record := range r.merge().View().Records(pub("olga"), r.spec.ID) {
		list = append(list, record.Number)
	}
	return list
}

func TestTheLargestRecordCountsOnlyWhole(t *testing.T) {
	r := newRecorded(newWorld(t), 0)
	r.sign("olga", 1, 2*appspec.MaxSecrets)
	got := r.merge().View().Records(pub("olga"), r.spec.ID)
	if len(got) != 1 || len(got[0].Secrets) != 2*appspec.MaxSecrets || got[0].Spec.ReleaseID() != r.spec.ReleaseID() || !got[0].Time.Equal(testNow) {
		t.Fatalf("got %d records, want the whole one", len(got))
	}
	if r.raws = r.raws[:len(r.raws)-1]; len(r.numbers()) > 0 {
		t.Error("a record counts without its last part")
	}
}

func TestADelegateKeepsItsOwnRecordsUntilItIsRemoved(t *testing.T) {
	r := newRecorded(newWorld(t), 0)
	r.sign("olga", 1, 0)
	for n := 2; n <= 13; n++ {
		r.sign("ci", n, 1)
	}
	if got := r.numbers(); !slices.Equal(got, []int{1, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13}) {
		t.Errorf("got %v, want the owner's and the delegate's last ten", got)
	}
	if got := r.merge().View().Records(pub("olga"), r.spec.ID)[1]; got.Author != pub("ci") || got.Secrets != nil {
		t.Error("a delegate has recorded secrets, or named the owner as the author")
	}
	r.keep(r.olga.Set(r.spec.ID, func(s *appspec.Spec) { s.Delegates = nil }))
	if _, err := r.merge().Apply(r.sign("ci", 14, 0)[0], testNow); !errors.Is(err, stmt.ErrAuthority) || !slices.Equal(r.numbers(), []int{1}) {
		t.Errorf("after its removal: %v, with the records %v", err, r.numbers())
	}
}

func TestADeletionLeavesOneRecordUntilItIsErased(t *testing.T) {
	r := newRecorded(newWorld(t), 0)
	r.sign("olga", 1, 0)
	r.keep(r.olga.Delete(r.spec.ID))
	r.keep(r.olga.SignRecord(Record{Number: 1, Spec: r.spec, Deleted: true}))
	left := r.merge().View().DeletedRecords(pub("olga"))
	if len(left) != 1 || left[0].Spec.Name != "web" || len(r.numbers()) > 0 {
		t.Fatalf("the deletion has left %+v, and the releases %v", left, r.numbers())
	}
	left[0].Number, left[0].Spec = 2, appspec.Spec{ID: r.spec.ID}
	r.keep(r.olga.SignRecord(left[0]))
	if raws := r.merge().View().RecordStatements(pub("olga"), ""); len(raws) != 1 || bytes.Contains(raws[0], []byte(testPack)) {
		t.Error("the erased record is still stored")
	}
}

// Records never displace another statement.
func TestRecordsConvergeInWhatABudgetLeaves(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		budget := rapid.SampledFrom([]uint64{0, 24 << 10, MinBudget}).Draw(t, "budget")
		r := newRecorded(newWorld(t), budget)
		for n := range rapid.IntRange(1, 24).Draw(t, "records") {
			r.sign(rapid.SampledFrom([]string{"olga", "ci"}).Draw(t, "signer"), 1+n/2, rapid.IntRange(0, 2).Draw(t, "secrets"))
		}
		switch rapid.IntRange(0, 3).Draw(t, "end") {
		case 3:
			r.sign("olga", 20, 2)
		case 1:
			r.keep(r.olga.Set(r.spec.ID, func(s *appspec.Spec) { s.Delegates = nil }))
		case 2:
			r.keep(r.olga.Delete(r.spec.ID))
			r.keep(r.olga.SignRecord(Record{Number: 1, Spec: r.spec, Deleted: true}))
		}
		_, raws, err := r.olga.Create(appspec.Spec{Name: "later", Pack: testPack})
		r.keep(raws, err)
		a, b, without := r.state(), r.state(), r.state()
		applyAll(a, slices.Concat(shuffled(t, r.raws), r.raws))
		applyAll(b, r.raws)
		applyAll(without, slices.DeleteFunc(slices.Clone(r.raws), func(raw []byte) bool { st, _ := stmt.Reread(raw); return st.Kind == stmt.KindRecord }))
		for round := 0; a.Fingerprint() != b.Fingerprint(); round++ {
			if round == 10 {
				t.Fatalf("no agreement: %d and %d statements", len(a.Held()), len(b.Held()))
			}
			applyAll(a, b.Held())
			applyAll(b, a.Held())
		}
		used := a.usage(pub("olga"))
		parts, _ := a.records.get(pub("olga"))
		for _, p := range parts {
			used += p.cost()
		}
		if budget > 0 && used > budget || render(a.View()) != render(without.View()) {
			t.Fatalf("%d of %d bytes are used:\n%s\nwithout records:\n%s", used, budget, render(a.View()), render(without.View()))
		}
	})
}

func FuzzRecord(f *testing.F) {
	r := newRecorded(newWorld(f), 0)
	r.sign("olga", 1, 0)
	f.Add(r.merge().View().recordParts(pub("olga"), r.spec.ID)[0].data)
	f.Fuzz(func(t *testing.T, data []byte) {
		record, ok := joinRecord(stmt.Key{}, []*recordPart{{sum: sha256.Sum256(data), data: data}})
		if raw, err := EncodeSpec(record.Spec); ok && err == nil {
			if again, err := DecodeSpec(raw); err != nil || again.ReleaseID() != record.Spec.ReleaseID() {
				t.Fatalf("the spec has changed from %+v to %+v: %v", record.Spec, again, err)
			}
		}
	})
}
