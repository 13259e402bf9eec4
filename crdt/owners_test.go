package crdt

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// drawOwnerBody draws a well-formed body over few instances and devices.
func drawOwnerBody(t *rapid.T) ownerBody {
	var b ownerBody
	for i := range byte(4) {
		switch rapid.IntRange(0, 3).Draw(t, "instance") {
		case 0:
			b.Live = append(b.Live, appspec.DocID{i})
		case 1:
			b.Dead = append(b.Dead, appspec.DocID{i})
		}
		key := stmt.Key{i + 1}
		switch rapid.IntRange(0, 3).Draw(t, "device") {
		case 0:
			b.Devices = append(b.Devices, deviceBody{Key: key, Number: rapid.Uint64Range(0, 2).Draw(t, "n"), Name: rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "name")})
		case 1:
			b.Gone = append(b.Gone, key)
		}
	}
	return b
}

// Subsumption is a partial order, and compareOwnerStmts is consistent with it.
func TestOwnerStatementsAreOrdered(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b, c := drawOwnerBody(t), drawOwnerBody(t), drawOwnerBody(t)
		of := func(n byte, b ownerBody) *ownerStmt {
			return &ownerStmt{id: stmt.ID{n}, body: b, pages: b.pageBits(), opaque: rapid.IntRange(0, 4).Draw(t, "opaque") == 0}
		}
		if a.subsumes(b) && b.subsumes(c) && !a.subsumes(c) {
			t.Fatalf("not transitive: %+v, %+v, %+v", a, b, c)
		}
		if a.subsumes(b) && b.subsumes(a) && fmt.Sprint(a) != fmt.Sprint(b) {
			t.Fatalf("two different statements subsume each other: %+v, %+v", a, b)
		}
		x, y := of(1, a), of(2, b)
		if x.covers(y) && compareOwnerStmts(x, y) >= 0 || y.covers(x) && compareOwnerStmts(y, x) >= 0 {
			t.Fatalf("a statement that covers another does not sort before it: %+v, %+v", a, b)
		}
		if compareOwnerStmts(x, y) != -compareOwnerStmts(y, x) {
			t.Fatalf("no order: %+v, %+v", a, b)
		}
	})
}

// drawOwnerWork draws listings and deletions by devices that rarely see each other's work. Some
// have unknown fields.
func drawOwnerWork(t *rapid.T, w *world) {
	w.admit("olga", stmt.RoleOwner)
	for range rapid.IntRange(1, 16).Draw(t, "statements") {
		body, err := stmt.Marshal(drawOwnerBody(t))
		if rapid.IntRange(0, 3).Draw(t, "later version") == 0 && err == nil {
			m := map[string]any{}
			if err = stmt.Unmarshal(body, &m); err == nil {
				m["later"] = rapid.IntRange(0, 1).Draw(t, "later")
				body, err = stmt.Marshal(m)
			}
		}
		w.register("olga", stmt.KindOwner, 0, uint64(len(w.raws)), body, err)
	}
}

// Beyond the limit of owner statements, replicas converge or close the owner, and never exceed the
// limit.
func TestOwnerQuotaConverges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		w.most.owner = rapid.IntRange(1, 8).Draw(t, "bound")
		drawOwnerWork(t, w)
		checkConverges(t, w, 8)
		s := w.state()
		applyAll(s, w.raws)
		o := s.owners[pub("olga")]
		if len(o.stmts) > w.most.owner || s.ids.len() != len(o.stmts)+1 {
			t.Fatalf("%d owner statements and %d IDs are stored; want statements within the limit, and one more ID than statements", len(o.stmts), s.ids.len())
		}
	})
}

// An accepted deletion is permanent, even beyond the limit, and spreads to other replicas by
// sessions.
func TestDeletedStaysDeletedOverQuota(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld(rt)
		w.most.owner = rapid.IntRange(1, 4).Draw(rt, "bound")
		drawOwnerWork(rt, w)
		dead, gone := map[appspec.DocID]bool{}, map[stmt.Key]bool{}
		all, allGone := map[appspec.DocID]bool{}, map[stmt.Key]bool{}
		check := func(s *State, when string) {
			if o := s.owners[pub("olga")]; o != nil {
				for d := range o.live {
					if dead[d] {
						rt.Fatalf("%s: the deleted instance %s is live again", when, d)
					}
				}
			}
			for _, d := range s.devicesOf(pub("olga")) {
				if gone[d.Key] {
					rt.Fatalf("%s: the removed device %s is listed again", when, d.Key)
				}
			}
		}
		states := []*State{w.state(), w.state(), w.state()}
		for _, s := range states {
			clear(dead) // of this replica alone
			clear(gone)
			raws := shuffled(rt, w.raws)
			for _, raw := range raws[:rapid.IntRange(len(raws)/2, len(raws)).Draw(rt, "heard")] {
				st, err := stmt.Peek(raw, w.net)
				if err != nil {
					rt.Fatal(err)
				}
				if changed, _ := s.Apply(raw, time.Time{}); changed && st.Kind == stmt.KindOwner {
					b, _, err := decodeOwner(st)
					if err != nil {
						rt.Fatal(err)
					}
					for _, d := range b.Dead {
						dead[d] = true
					}
					for _, k := range b.Gone {
						gone[k] = true
					}
				}
				check(s, "as it came")
			}
			maps.Copy(all, dead)
			maps.Copy(allGone, gone)
			again := w.state()
			applyAll(again, s.Held())
			check(again, "from what is held")
		}
		dead, gone = all, allGone
		settle(t, rt, states)
		for _, s := range states {
			check(s, "after sessions")
		}
	})
}

// The next page that an Author signs reopens a closed owner, and deletions stay.
func TestClosedOwnerOpensAgain(t *testing.T) {
	w := newWorld(t)
	w.most.owner = 4
	w.admit("olga", stmt.RoleOwner)
	var ids []appspec.DocID
	for i := range 6 { // all in one page, each device on its own
		body, err := stmt.Marshal(ownerBody{Live: []appspec.DocID{{0, 1, byte(i)}}, Dead: []appspec.DocID{{0, 0, byte(i)}}})
		w.register("olga", stmt.KindOwner, 0, 0, body, err)
		ids = append(ids, appspec.DocID{0, 0, byte(i)})
	}
	s := w.state()
	applyAll(s, w.raws)
	if o := s.owners[pub("olga")]; !o.closed || len(o.live) != 0 {
		t.Fatalf("an owner over the statement limit is not closed or has live instances (%d statements stored)", len(o.stmts))
	}
	r := Local{s}
	if got := r.ClosedOwners(); !slices.Equal(got, []stmt.Key{pub("olga")}) {
		t.Errorf("closed: %v", got)
	}
	a := w.author("olga", s.OwnerStatements(pub("olga")))
	page, err := a.signPage(appspec.DocID{0, 2}, false)
	if err != nil {
		t.Fatal(err)
	}
	if changed, err := s.Apply(page, testNow); !changed || err != nil {
		t.Fatalf("the page that merges all owner statements was not applied: %v", err)
	}
	o := s.owners[pub("olga")]
	if o.closed || len(o.stmts) != 1 || len(o.live) != 5 || !o.dead[ids[0]] || !o.dead[ids[3]] {
		t.Fatalf("the owner did not reopen as expected: %d statements, %d live and %d deleted instances; want 1 statement, 5 live and the deletions kept", len(o.stmts), len(o.live), len(o.dead))
	}
	if got := r.ClosedOwners(); len(got) != 0 {
		t.Errorf("still closed: %v", got)
	}
}

// Applying owner statements incrementally gives the same result as merging them all.
func TestIncrementalOwnerMatchesFullMerge(t *testing.T) {
	var many []appspec.DocID
	for i := range maxLiveInstances - 2 {
		many = append(many, appspec.DocID{9, byte(i >> 8), byte(i)})
	}
	rapid.Check(t, func(rt *rapid.T) {
		w := newWorld(t)
		w.admit("olga", stmt.RoleOwner)
		s := w.state()
		applyAll(s, w.raws)
		for range rapid.IntRange(1, 30).Draw(rt, "statements") {
			var b ownerBody
			if half := rapid.IntRange(0, 9).Draw(rt, "kind"); half < 2 { // all would not fit in one statement
				b.Live = many[half*len(many)/2:][:len(many)/2]
			}
			for i := range byte(6) {
				switch d := (appspec.DocID{10 + i}); rapid.IntRange(0, 3).Draw(rt, "fact") {
				case 0:
					b.Live = append(slices.Clone(b.Live), d)
				case 1:
					b.Dead = append(b.Dead, d)
				}
			}
			body, err := stmt.Marshal(b)
			if _, err := s.Apply(w.register("olga", stmt.KindOwner, 0, 0, body, err), time.Time{}); err != nil {
				continue
			}
			o := s.owners[pub("olga")]
			live, dead, over := maps.Clone(o.live), maps.Clone(o.dead), o.over
			s.refreshOwner(pub("olga"), o)
			if !maps.Equal(live, o.live) || !maps.Equal(dead, o.dead) || over != o.over {
				rt.Fatalf("incremental result: live %v, dead %v, over %v; full merge: %v, %v, %v", live, dead, over, o.live, o.dead, o.over)
			}
		}
	})
}

// The comparison of pages never hides that one statement subsumes another.
func TestSubsumingStatementCoversAllPages(t *testing.T) {
	bodies := []ownerBody{{}}
	for _, d := range []appspec.DocID{{0}, {1}, {4}, {255}} { // each is absent, live or dead
		for _, b := range bodies {
			live, dead := b, b
			live.Live, dead.Dead = append(slices.Clip(b.Live), d), append(slices.Clip(b.Dead), d)
			bodies = append(bodies, live, dead)
		}
	}
	for _, a := range bodies {
		for _, b := range bodies {
			if a.subsumes(b) && b.pageBits()&^a.pageBits() != 0 {
				t.Fatalf("%v subsumes %v, but its page bits %b do not include all of %b", a, b, a.pageBits(), b.pageBits())
			}
		}
	}
}
