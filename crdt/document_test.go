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

// flood returns a root of olga and n concurrent changes of a few KiB each.
func flood(t *rapid.T, w *world, n int) (id appspec.DocID, raws [][]byte) {
	w.admit("olga", stmt.RoleOwner)
	id, root := w.signedRoot("olga", map[string]any{"name": "a"})
	body, err := stmt.Marshal(ownerBody{Live: []appspec.DocID{id}})
	w.register("olga", stmt.KindOwner, 0, 0, body, err)
	rootID := stmtID(t, w, root)
	type device struct {
		last stmt.ID
		seq  uint64
	}
	devices := make([]device, 6)
	for i := range n {
		dev := rapid.IntRange(0, len(devices)-1).Draw(t, "device")
		d := &devices[dev]
		deps := []stmt.ID{rootID}
		if d.seq > 0 {
			deps = []stmt.ID{d.last}
		}
		if o := devices[rapid.IntRange(0, len(devices)-1).Draw(t, "sees")]; o.seq > 0 && o.last != deps[0] {
			deps = append(deps, o.last)
		}
		slices.SortFunc(deps, stmt.ID.Compare)
		d.seq++
		val, _ := stmt.Marshal(strings.Repeat("v", rapid.SampledFrom([]int{0, 2500, 3800}).Draw(t, "size")))
		body, err := (&specBody{Actor: ActorID{byte(dev + 1)}, Root: rootID, Ops: []appspec.Op{{Key: fmt.Sprint("x", i%7), Value: val}}}).encode()
		if err != nil {
			t.Fatalf("body: %v", err)
		}
		raw := w.must(stmt.Sign(keyOf("olga"), stmt.Statement{Kind: stmt.KindSpec, Network: w.net, Epoch: 1, Seq: d.seq, Deps: deps, Body: body}))
		d.last = stmtID(t, w, raw)
	}
	return id, w.raws
}

func stmtID(t *rapid.T, w *world, raw []byte) stmt.ID {
	st, err := stmt.Peek(raw, w.net)
	if err != nil {
		t.Fatalf("peek: %v", err)
	}
	return st.ID
}

// A document over its size limit converges, in any order of arrival.
func TestDocumentBoundConverges(t *testing.T) {
	over := false
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		id, raws := flood(t, w, rapid.SampledFrom([]int{5, 50, 60, 70}).Draw(t, "changes"))
		ref := w.state()
		applyAll(ref, raws)
		d := ref.docs.get(id)
		size := 0
		for _, ch := range d.order {
			size += len(ch.raw)
		}
		if size != d.bytes || size > MaxDocBytes+stmt.MaxStatement || ref.ids.len() != len(d.order)+2 {
			t.Fatalf("wrong document size or ID count: %d bytes stored, %d bytes recorded, %d changes", size, d.bytes, len(d.order))
		}
		over = over || len(d.order) < len(raws)-2
		want := render(ref.View())

		other := w.state()
		applyAll(other, shuffled(t, raws))
		applyAll(other, raws) // resend what did not fit in pending
		if got := render(other.View()); got != want {
			t.Fatalf("another order:%s %s", diffLines(want, got), diffIndex(ref, other))
		}

		states := []*State{w.state(), w.state()}
		for i, raw := range shuffled(t, raws) {
			_, _ = states[i%2].Apply(raw, time.Time{})
		}
		for n := 0; n == 0 || digestOf(states[0].currentIndex().items) != digestOf(states[1].currentIndex().items); n++ {
			if err := converse(states[0], states[1]); err != nil || n > 80 {
				t.Fatalf("session %d: %v %s", n, err, diffIndex(states[0], states[1]))
			}
		}
		for _, s := range states {
			applyAll(s, raws)
			if got := render(s.View()); got != want {
				t.Fatalf("the view differs after anti-entropy:%s", diffLines(want, got))
			}
		}
	})
	if !over {
		t.Error("no generated document exceeded the size limit: the test proves nothing")
	}
}

// A change beyond the size limit is refused, and its bytes are not kept for long.
func TestDocumentBound(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	id, root := w.signedRoot("olga", map[string]any{"name": "a"})
	s := w.state()
	applyAll(s, w.raws)
	rootID := mustID(t, root, w)
	val, _ := stmt.Marshal(strings.Repeat("v", 3500))
	refused := 0
	for i := range 200 { // 200 concurrent changes, one per device
		body, err := (&specBody{Actor: ActorID{byte(i), 1}, Root: rootID, Ops: []appspec.Op{{Key: "x", Value: val}, {Key: "y", Value: val}}}).encode()
		if err != nil {
			t.Fatal(err)
		}
		raw := w.must(stmt.Sign(keyOf("olga"), stmt.Statement{Kind: stmt.KindSpec, Network: w.net, Epoch: 1, Seq: 1, Deps: []stmt.ID{rootID}, Body: body}))
		if _, err := s.Apply(raw, time.Time{}); errors.Is(err, ErrQuota) {
			refused++
		} else if err != nil {
			t.Fatal(err)
		}
	}
	d := s.docs.get(id)
	if d.bytes > MaxDocBytes+stmt.MaxStatement || d.seenBytes > 2*MaxDocBytes+stmt.MaxStatement || refused == 0 {
		t.Errorf("%d bytes stored, %d bytes of seen changes, %d changes refused; want both sizes within their limits and some refusals", d.bytes, d.seenBytes, refused)
	}
	noted := len(d.root.raw)
	for _, r := range d.seen {
		noted += len(r.raw)
	}
	if noted != d.seenBytes {
		t.Errorf("the seen changes total %d bytes, but seenBytes is %d", noted, d.seenBytes)
	}
}

// Only the kinds that use them may carry dependencies or a delegation. Others could smuggle 8 KiB.
func TestUnusedFields(t *testing.T) {
	w := newWorld(t)
	w.admit("n1", stmt.RoleNode)
	w.admit("olga", stmt.RoleOwner)
	s := w.state()
	applyAll(s, w.raws)
	node, err := EncodeNode(Node{}, Version{})
	if err != nil {
		t.Fatal(err)
	}
	claim, err := EncodeClaim(Claim{Instance: appspec.DocID{1}.String(), Owner: pub("olga")}, false)
	if err != nil {
		t.Fatal(err)
	}
	owner, _ := stmt.Marshal(ownerBody{Live: []appspec.DocID{{1}}})
	base, _ := stmt.Marshal(stmt.BaseBody{Name: "a", CID: testPack})
	_, root := w.signedRoot("olga", map[string]any{"name": "a"})
	spec, err := stmt.Peek(root, w.net)
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		by   string
		st   stmt.Statement
		deps bool // may have some
	}{
		{"n1", stmt.Statement{Kind: stmt.KindNode, Seq: 1, Body: node}, false},
		{"n1", stmt.Statement{Kind: stmt.KindClaim, Seq: 1, Body: claim}, false},
		{"olga", stmt.Statement{Kind: stmt.KindOwner, Body: owner}, false},
		{"olga", stmt.Statement{Kind: stmt.KindBase, Seq: 1, Body: base}, false},
		{"olga", stmt.Statement{Kind: stmt.KindSpec, Epoch: 1, Seq: 1, Body: spec.Body}, true},
	} {
		tt.st.Network = w.net
		apply := func(st stmt.Statement) error {
			_, err := s.Apply(w.must(stmt.Sign(keyOf(tt.by), st)), time.Time{})
			return err
		}
		via, deps := tt.st, tt.st
		via.Via, deps.Deps = make([]byte, 4000), []stmt.ID{{1}}
		if err := apply(via); !errors.Is(err, stmt.ErrInvalid) {
			t.Errorf("%s with a delegation: %v", tt.st.Kind, err)
		}
		if err := apply(deps); tt.deps != (err == nil) {
			t.Errorf("%s with dependencies: %v", tt.st.Kind, err)
		}
		if err := apply(tt.st); err != nil && !errors.Is(err, ErrStale) {
			t.Errorf("%s: %v", tt.st.Kind, err)
		}
	}
}

// The fast path for a lone root agrees with the model.
func TestRootReadsAsInTheModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(t)
		ops := map[string]any{}
		for _, k := range []string{"name", "replicas", "region", "x", "env/A"} {
			if rapid.Bool().Draw(t, "set") || k == "name" {
				ops[k] = rapid.SampledFrom([]any{nil, 1, "a", []byte{1}}).Draw(t, "value")
			}
		}
		_, raw := w.signedRoot("olga", ops)
		st, err := stmt.Peek(raw, w.net)
		if err != nil {
			t.Fatal(err)
		}
		_, c, err := decodeSpec(st)
		if err != nil {
			t.Fatal(err)
		}
		m := NewModel()
		if err := m.Root(appspec.DocID{}, c); err != nil {
			t.Fatal(err)
		}
		want, err := m.Values(appspec.DocID{})
		if got := opMap(c.rootValues()); err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Fatalf("the root's values are %v, the model's are %v (%v)", got, want, err)
		}
	})
}

func opMap(ops []appspec.Op) map[string][]byte {
	out := map[string][]byte{}
	for _, op := range ops {
		out[op.Key] = op.Value
	}
	return out
}

// Roots, linear histories and merged documents all read as in the model.
func TestDocumentsReadAsInTheModel(t *testing.T) {
	var roots, lines, merged int
	property := func(t *rapid.T) {
		w := newWorld(t)
		if rapid.Bool().Draw(t, "many devices at once") {
			flood(t, w, rapid.IntRange(0, 12).Draw(t, "changes"))
		} else {
			w = history(t, false)
		}
		s := w.state()
		applyAll(s, shuffled(t, w.raws))
		for id, d := range s.docs.all() {
			m := &State{network: s.network, engine: NewModel()}
			if err := m.reloadEngine(d, d.order); err != nil {
				t.Fatal(err)
			}
			want, err := m.engine.Values(id)
			if err != nil {
				t.Fatal(err)
			}
			vals, err := s.mergedValues(d)
			if got := opMap(vals); err != nil || len(got) != len(vals) || fmt.Sprint(got) != fmt.Sprint(want) {
				t.Fatalf("document %s with %d changes: values %v (%v), the model has %v", id, len(d.order), got, err, want)
			}
			switch {
			case len(d.order) == 1:
				roots++
			case d.linear != nil:
				lines++
			default:
				merged++
			}
		}
	}
	for round := 0; min(roots, lines, merged) == 0; round++ { // the 20 cases of make check sometimes lack a kind
		if round == 5 {
			t.Fatalf("generated %d lone roots, %d linear histories and %d merged documents; want some of each", roots, lines, merged)
		}
		rapid.Check(t, property)
	}
}

// The next change re-roots an idle document, but not a busy one.
func TestRerootsWhenQuiet(t *testing.T) {
	w := newWorld(t)
	w.admit("olga", stmt.RoleOwner)
	a := w.author("olga", nil)
	now := testNow
	a.Now = func() time.Time { return now }
	id, _, err := a.Create(appspec.Spec{Name: "hello"})
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		wait    time.Duration
		epoch   uint64
		changes int
	}{{time.Minute, 1, 2}, {time.Minute, 1, 3}, {rerootQuiet, 2, 1}, {0, 2, 2}, {2 * rerootQuiet, 3, 1}} {
		now = now.Add(tt.wait)
		before, _ := a.state.View().Instance(id)
		if _, err := a.Set(id, func(s *appspec.Spec) { s.Restart++ }); err != nil {
			t.Fatal(err)
		}
		d := a.state.docs.get(mustDoc(t, id))
		after, _ := a.state.View().Instance(id)
		if d.epoch != tt.epoch || len(d.order) != tt.changes || after.Restart != before.Restart+1 || after.Generation != before.Generation+1 {
			t.Errorf("after %s: epoch %d with %d changes, want %d with %d; %+v", tt.wait, d.epoch, len(d.order), tt.epoch, tt.changes, after)
		}
	}
}
