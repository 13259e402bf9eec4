package crdt

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// delegated returns an instance of olga with the delegate dee, and a change by dee.
func delegated(t *testing.T) (w *world, a *Author, id string, change []byte) {
	t.Helper()
	w = newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	a = w.author("olga", nil)
	id, raws, err := a.Create(appspec.Spec{Name: "hello", Replicas: 1, Delegates: []stmt.Key{pub("dee")}})
	if err != nil {
		t.Fatal(err)
	}
	w.raws = append(w.raws, raws...)
	d := w.delegate("dee", "olga", w.raws)
	set, err := d.Set(id, func(s *appspec.Spec) { s.Replicas = 3 })
	if err != nil {
		t.Fatal(err)
	}
	return w, a, id, set[0]
}

// A delegate need not be a member. It may change the document only in epochs whose root lists it.
func TestDelegate(t *testing.T) {
	w, _, id, change := delegated(t)
	want := func(s *State, replicas int, epoch uint64) {
		t.Helper()
		if got, ok := s.View().Instance(id); !ok || got.Replicas != replicas || got.Epoch != epoch {
			t.Fatalf("the instance is %+v, want %d replicas in epoch %d", got, replicas, epoch)
		}
	}
	s := w.state()
	applyAll(s, w.raws)
	if got, _ := s.View().Instance(id); got.ChangedBy != pub("olga") {
		t.Errorf("ChangedBy is %s, want the owner olga", got.ChangedBy)
	}
	applyAll(s, [][]byte{change})
	want(s, 3, 1)
	if got, _ := s.View().Instance(id); got.ChangedBy != pub("dee") {
		t.Errorf("ChangedBy is %s, want the delegate dee", got.ChangedBy)
	}
	early := w.state()
	applyAll(early, append([][]byte{change}, w.raws...))
	want(early, 3, 1)

	st, err := stmt.Peek(change, w.net)
	if err != nil {
		t.Fatal(err)
	}
	// dee's change is refused for another owner, with another key, or under a root without dee.
	forge := func(by string, epoch uint64, alter func(*specBody)) error {
		b, _, err := decodeSpec(st)
		if err != nil {
			t.Fatal(err)
		}
		alter(b)
		body, err := b.encode()
		if err != nil {
			t.Fatal(err)
		}
		raw, err := stmt.Sign(keyOf(by), stmt.Statement{Kind: stmt.KindSpec, Network: w.net, Epoch: epoch, Seq: st.Seq, Deps: st.Deps, Body: body})
		if err != nil {
			t.Fatal(err)
		}
		_, err = s.Apply(raw, time.Time{})
		return err
	}
	another := func(b *specBody) { b.Actor[0]++ }
	for _, tt := range []struct {
		name  string
		by    string
		epoch uint64
		alter func(*specBody)
		want  error
	}{
		{"a stranger's change", "eve", 1, another, stmt.ErrAuthority},
		{"a delegate's root", "dee", 2, func(b *specBody) { b.Root = stmt.ID{} }, stmt.ErrInvalid},
		{"a delegate's change that adds delegates", "dee", 1, func(b *specBody) { b.Delegates = []stmt.Key{pub("eve")} }, stmt.ErrInvalid},
		{"a delegate's change of the voters", "dee", 1, func(b *specBody) { b.Actor[0]++; b.Ops = []appspec.Op{{Key: "voters", Value: []byte{0xf6}}} }, stmt.ErrInvalid},
		{"a delegate's change of the contract", "dee", 1, func(b *specBody) { b.Actor[0]++; b.Ops = []appspec.Op{{Key: "partition", Value: []byte{0xf6}}} }, stmt.ErrInvalid},
		{"a delegate's takeover", "dee", 1, func(b *specBody) { b.Actor[0]++; b.Ops = []appspec.Op{{Key: "takeover/0", Value: []byte{0xf6}}} }, stmt.ErrInvalid},
		{"a delegate's change of the term", "dee", 1, func(b *specBody) {
			b.Actor[0]++
			b.Ops = append([]appspec.Op{{Key: "term", Value: []byte{1}}}, b.Ops...)
		}, stmt.ErrInvalid},
		{"the owner as its own delegate", "olga", 1, another, stmt.ErrInvalid},
		{"a change that names a non-member as owner", "dee", 1, func(b *specBody) { b.Owner = pub("eve") }, ErrNotMember},
		{"an old epoch", "dee", 0, another, ErrStale},
	} {
		if err := forge(tt.by, tt.epoch, tt.alter); !errors.Is(err, tt.want) {
			t.Errorf("%s: %v, want %v", tt.name, err, tt.want)
		}
	}
	want(s, 3, 1)

	// The next root ends the delegation unless it lists dee again.
	a := w.author("olga", append(w.raws, change))
	raws, err := a.Set(id, func(s *appspec.Spec) { s.Replicas, s.Delegates = 4, nil })
	if err != nil {
		t.Fatal(err)
	}
	applyAll(s, raws)
	want(s, 4, 2)
	if got, _ := s.View().Instance(id); len(got.Delegates) != 0 {
		t.Fatalf("delegates %v", got.Delegates)
	}
	if err := forge("dee", 2, func(b *specBody) { b.Root = mustID(t, raws[0], w) }); !errors.Is(err, stmt.ErrAuthority) {
		t.Errorf("a delegate's change under a root that does not list the delegate: got %v, want ErrAuthority", err)
	}
	if _, err := s.Apply(change, time.Time{}); !errors.Is(err, ErrStale) {
		t.Errorf("replaying the delegate's old change: got %v, want ErrStale", err)
	}
	want(s, 4, 2)
}

// Operations that need the owner's key return ErrNotOwner to a delegate.
func TestDelegateNeedsTheOwner(t *testing.T) {
	w, a, id, _ := delegated(t)
	d := w.delegate("dee", "olga", w.raws)
	for name, do := range map[string]func() error{
		"create": func() error { _, _, err := d.Create(appspec.Spec{Name: "mine"}); return err },
		"delete": func() error { _, err := d.Delete(id); return err },
		"delegates": func() error {
			_, err := d.Set(id, func(s *appspec.Spec) { s.Delegates = append(s.Delegates, pub("eve")) })
			return err
		},
		"voters": func() error {
			_, err := d.Set(id, func(s *appspec.Spec) { s.Partition, s.Voters = appspec.PartitionFence, []stmt.Key{pub("n1")} })
			return err
		},
		"a full document": func() error {
			for i := range 2000 {
				if _, err := d.Set(id, func(s *appspec.Spec) { s.Env = map[string]string{"A": fmt.Sprintf("%03000d", i)} }); err != nil {
					return err
				}
			}
			return nil
		},
	} {
		if err := do(); !errors.Is(err, ErrNotOwner) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := w.delegate("eve", "olga", w.raws).Set(id, func(s *appspec.Spec) { s.Replicas = 9 }); !errors.Is(err, stmt.ErrAuthority) {
		t.Errorf("a change by a key that is not a delegate: got %v, want ErrAuthority", err)
	}
	many := make([]stmt.Key, MaxDelegates+1)
	for i := range many {
		many[i] = stmt.Key{byte(i + 1)}
	}
	for name, keys := range map[string][]stmt.Key{"too many": many, "the owner": {pub("olga")}, "nobody": {{}}} {
		if _, err := a.Set(id, func(s *appspec.Spec) { s.Delegates = keys }); !errors.Is(err, stmt.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	// The owner re-roots the full document, and dee remains a delegate.
	a = w.author("olga", d.state.OwnerStatements(pub("olga")))
	raws, err := a.Set(id, func(s *appspec.Spec) { s.Replicas = 2 })
	if err != nil {
		t.Fatal(err)
	}
	d = w.delegate("dee", "olga", append(w.raws, raws...))
	if _, err := d.Set(id, func(s *appspec.Spec) { s.Replicas = 5 }); err != nil {
		t.Errorf("the delegate cannot change the instance after a re-root: %v", err)
	}
}

// Strangers who name an owner cannot fill the pending slots of its documents.
func TestStrangersDoNotFillPending(t *testing.T) {
	w, _, id, change := delegated(t)
	s := w.state()
	applyAll(s, w.raws[:1]) // the owner is a member, its document has not arrived
	st, err := stmt.Peek(change, w.net)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 2 * maxPendingPerKey {
		raw, err := stmt.Sign(keyOf(fmt.Sprint("eve", i)), stmt.Statement{Kind: stmt.KindSpec, Network: w.net, Epoch: 1, Seq: st.Seq, Deps: st.Deps, Body: st.Body})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Apply(raw, time.Time{}); !errors.Is(err, ErrPending) {
			t.Fatal(err)
		}
	}
	if s.Pending() != maxPendingDelegated {
		t.Fatalf("%d statements are pending, want maxPendingDelegated", s.Pending())
	}
	a := w.author("olga", w.raws)
	own, err := a.Set(id, func(s *appspec.Spec) { s.Region = "eu" })
	if err != nil {
		t.Fatal(err)
	}
	applyAll(s, append(own, w.raws...))
	if got, _ := s.View().Instance(id); got.Region != "eu" || got.Replicas != 1 || s.Pending() != 0 {
		t.Fatalf("the instance is %+v with %d statements pending; want region eu, 1 replica and none pending", got, s.Pending())
	}
}

// A delegate's equivocation freezes the document. The owner continues in a new epoch without it.
func TestDelegateEquivocates(t *testing.T) {
	w, _, id, _ := delegated(t)
	twin := func(replicas int) []byte {
		d, err := NewAuthorFor(keyOf("dee"), pub("olga"), w.net, w.raws, seeded(77), time.Now)
		if err != nil {
			t.Fatal(err)
		}
		raws, err := d.Set(id, func(s *appspec.Spec) { s.Replicas = replicas })
		if err != nil {
			t.Fatal(err)
		}
		return raws[0]
	}
	all := append(append([][]byte{}, w.raws...), twin(5), twin(7))
	rapid.Check(t, func(t *rapid.T) {
		s := w.state()
		applyAll(s, shuffled(t, all))
		if got, _ := s.View().Instance(id); !got.Frozen || got.Replicas != 1 {
			t.Fatalf("the document is not frozen at its root after the equivocation: %+v", got)
		}
		raws, err := w.author("olga", s.OwnerStatements(pub("olga"))).Set(id, func(s *appspec.Spec) { s.Delegates = nil })
		if err != nil {
			t.Fatal(err)
		}
		applyAll(s, raws)
		if got, _ := s.View().Instance(id); got.Frozen || len(got.Delegates) != 0 {
			t.Fatalf("the owner's new epoch left the document frozen or kept the delegate: %+v", got)
		}
	})
}

// A removed device's earlier changes stay, even if they arrive late. Its later changes are refused.
func TestRemovedDeviceChangesNothing(t *testing.T) {
	w, _, id, before := delegated(t)
	a, d := w.author("olga", append(w.raws, before)), w.delegate("dee", "olga", append(w.raws, before))
	var all [][]byte
	sign := func(raws [][]byte, err error) [][]byte {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, raws...)
		return raws
	}
	after := sign(d.Set(id, func(s *appspec.Spec) { s.Replicas = 7 }))
	sign(a.SetDevice(Device{Key: pub("dee")}))
	sign(a.RemoveDevice(pub("dee")))
	ids, raws, err := a.Undelegate(pub("dee"))
	sign(raws, err)
	if len(ids) != 1 || ids[0] != id {
		t.Fatalf("Undelegate returned the instances %v, want only the delegated one", ids)
	}
	for name, order := range map[string][][]byte{
		"at once": append(append(w.raws, before), all...), "the device's later changes arrive first": append(append(append(w.raws, before), after...), all...),
	} {
		s := w.state()
		applyAll(s, order)
		if got, _ := s.View().Instance(id); got.Replicas != 3 || len(got.Delegates) != 0 {
			t.Errorf("%s: %+v", name, got)
		}
	}
	if _, err := a.Set(id, func(s *appspec.Spec) { s.Delegates = []stmt.Key{pub("dee")} }); !errors.Is(err, stmt.ErrInvalid) {
		t.Errorf("naming a removed device as delegate: got %v, want ErrInvalid", err)
	}
}

func TestADelegateCannotTurnAnInstanceIntoATask(t *testing.T) {
	w, a, id, _ := delegated(t)
	s, mark := w.state(), map[string]string{TasksLabel: "run"}
	apply := func(raws [][]byte, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		w.raws = append(w.raws, raws...)
		applyAll(s, w.raws)
	}
	want := func(id, label string) {
		t.Helper()
		if got, _ := s.View().Instance(id); got.Replicas != 2 || got.Labels[TasksLabel] != label {
			t.Errorf("got %+v, want 2 replicas and the label %q", got, label)
		}
	}
	task, raws, err := a.Create(appspec.Spec{Name: "task", Labels: mark})
	apply(raws, err)
	apply(a.Set(task, func(s *appspec.Spec) { s.Replicas = 2 }))
	want(task, "run")
	apply(w.delegate("dee", "olga", w.raws).Set(id, func(s *appspec.Spec) { s.Replicas, s.Labels = 2, mark }))
	want(id, "")
	apply(w.author("olga", w.raws).Set(id, func(s *appspec.Spec) { s.Delegates = nil })) // a new root
	want(id, "")
}
