package crdt

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
)

// Of two concurrent roots, only one counts. A protection that the other one has set must not end that way. So a root
// says how often the owner has changed each protection, and a document keeps the losing roots that have the latest change of
// one: its rivals. The marks of openings make rivals too.

// maxFormerSums is how many changes of one side a rival can bridge.
const maxFormerSums = 16

// turn is how often the owner has changed a protection. For one with a text, Former has the sums of its last values.
type turn struct {
	_      struct{} `cbor:",toarray"`
	Count  uint64
	Former []uint32
}

// contender is an owner's statement with marks, or a root that follows a change of a protection. It is never modified.
type contender struct {
	rec
	isRoot bool
	fence  fence.Fence
	counts [len(protections)]uint64 // zero in a change, which lacks the values
	marks  []mark
}

// readTurns returns a zero turn for each protection unless ops have valid ones.
func readTurns(ops []appspec.Op) (all [len(protections)]turn) {
	var turns []turn
	if at := appspec.FindOp(ops, appspec.KeyTurns); at >= 0 && stmt.Unmarshal(ops[at].Value, &turns) == nil &&
		!slices.ContainsFunc(turns, func(t turn) bool { return !appspec.IsValidCounter(t.Count) }) {
		copy(all[:], turns)
	}
	return all
}

// readContender returns nil for a statement that can never be a rival.
func readContender(r rec, b *specBody) *contender {
	if !b.Owner.IsZero() || appspec.FindOp(b.Ops, appspec.KeyTurns) < 0 && appspec.FindOp(b.Ops, appspec.KeyMarks) < 0 {
		return nil
	}
	c := &contender{rec: r, isRoot: b.isRoot(), marks: readMarks(b.Ops)}
	if !c.isRoot && c.marks == nil {
		return nil
	} else if !c.isRoot {
		return c
	}
	var s appspec.Spec
	s.SetValues((&Change{Ops: b.Ops}).rootValues())
	if s.Unknown[appspec.KeyFence] == nil {
		c.fence = s.Fence
		for g, t := range readTurns(b.Ops) {
			c.counts[g] = t.Count
		}
	}
	return c
}

// compareContenders puts the winning root before all that have lost, and a change before those that it follows.
func compareContenders(a, b *contender) int {
	lateness := func(c *contender) uint64 {
		if c.isRoot {
			return math.MaxUint64
		}
		return c.marks[0].Stamp
	}
	return cmp.Or(cmp.Compare(b.epoch, a.epoch), cmp.Compare(lateness(b), lateness(a)), a.id.Compare(b.id))
}

// findSetter returns the root with the latest change of a protection, or nil. Of two equally late changes of a limit, that
// is the narrower one.
func findSetter(all []*contender, g int) (best *contender) {
	compare := protections[g].compare
	if compare == nil {
		compare = func(_, _ fence.Fence) int { return 0 }
	}
	for _, r := range all {
		if r.counts[g] > 0 && (best == nil || cmp.Or(cmp.Compare(best.counts[g], r.counts[g]), compare(r.fence, best.fence), compareContenders(r, best)) < 0) {
			best = r
		}
	}
	return best
}

// readSetter returns the values and the turn of findSetter's root. The spec is nil if there is none.
func (d *document) readSetter(g int) (s *appspec.Spec, t turn, isRival bool, err error) {
	r := findSetter(d.listCounted(), g)
	if r == nil {
		return nil, t, false, nil
	}
	c, err := decodeChange(&change{rec: r.rec})
	if err != nil {
		return nil, t, false, err
	}
	s = &appspec.Spec{}
	s.SetValues(c.rootValues())
	return s, readTurns(c.Ops)[g], r != d.root.contender, nil
}

// withRoot returns a new list of losers and the root, if that is a contender.
func (d *document) withRoot(losers ...*contender) []*contender {
	if d.root.contender == nil {
		return slices.Clone(losers)
	}
	return append([]*contender{d.root.contender}, losers...)
}

// listCounted returns the rivals and the root.
func (d *document) listCounted() []*contender { return d.withRoot(d.rivals...) }

// listContenders is listCounted with the contenders among the root's changes.
func (d *document) listContenders() []*contender {
	all := slices.Clone(d.rivals)
	for _, c := range d.order {
		if c.contender != nil {
			all = append(all, c.contender)
		}
	}
	return all
}

func (d *document) sumTurns() appspec.Turns {
	var n [len(protections)]uint32
	for _, r := range d.listCounted() {
		for g := range n {
			n[g] = max(n[g], uint32(r.counts[g]))
		}
	}
	return appspec.Turns{Fence: n[protectsEgress] + n[protectsIsolation] + n[protectsLifetime], Hosts: n[protectsHosts], Password: n[protectsPassword]}
}

// chooseRivals returns those of the losers that have the latest change of a protection or an opening.
func (d *document) chooseRivals(losers []*contender) (rivals []*contender) {
	all := d.withRoot(losers...)
	slices.SortFunc(all, compareContenders)
	keep := func(r *contender) {
		if r != nil && r != d.root.contender && !slices.Contains(rivals, r) {
			rivals = append(rivals, r)
		}
	}
	for _, m := range latestMarks(collectMarks(all)) {
		first, _ := lists.Find(all, func(r *contender) bool { return slices.Contains(r.marks, m) })
		if len(rivals) < maxMarkRivals {
			keep(first)
		}
	}
	for g := range protections {
		keep(findSetter(all, g))
	}
	return rivals
}

// hasBeaten reports whether a statement has lost to the document's root.
func (d *document) hasBeaten(r rec, b *specBody) bool {
	root := cmp.Or(b.Root, r.id)
	return r.epoch < d.epoch || r.epoch == d.epoch && root.Compare(d.root.id) > 0
}

// isRival reports whether a losing statement, which may be nil, would be kept.
func (d *document) isRival(r *contender) bool {
	return r != nil && slices.Contains(d.chooseRivals(append(slices.Clone(d.rivals), r)), r)
}

// mayBeRival reports whether a statement has lost and would be kept. It does not check the signature.
func (d *document) mayBeRival(st *stmt.Statement) bool {
	if !bytes.Contains(st.Body, []byte(appspec.KeyTurns)) && !bytes.Contains(st.Body, []byte(appspec.KeyMarks)) {
		return false
	}
	b, _, err := decodeSpec(st)
	return err == nil && d.hasBeaten(recOf(st), b) && d.isRival(readContender(recOf(st), b))
}

// keepIfRival stores a losing statement, which may be nil, and reports whether it did.
func (s *State) keepIfRival(id appspec.DocID, r *contender) bool {
	d := s.docs.get(id)
	if !d.isRival(r) {
		return false
	}
	s.setRivals(s.writableDoc(d), append(slices.Clone(d.rivals), r))
	return true
}

// setRivals chooses the rivals of a writable document anew.
func (s *State) setRivals(d *document, losers []*contender) {
	s.forgetRivals(d)
	d.rivals = d.chooseRivals(losers)
	for _, r := range d.rivals {
		s.ids.add(r.id)
	}
	s.dirtyInst[d.id] = struct{}{}
}

func (s *State) forgetRivals(d *document) {
	for _, r := range d.rivals {
		s.ids.drop(r.id)
	}
}

func (d *document) rivalRecords() []rec {
	return lists.Map(d.rivals, func(r *contender) rec { return r.rec })
}

// applyRivals returns the values of a document with the protections and withdrawals of its rivals.
func (d *document) applyRivals(vals []appspec.Op) ([]appspec.Op, error) {
	var signed appspec.Spec
	signed.SetValues(vals)
	if signed.Unknown[appspec.KeyFence] != nil {
		return vals, nil
	}
	merged := signed.Clone()
	for i, g := range protections {
		rival, t, isRival, err := d.readSetter(i)
		if err != nil {
			return nil, err
		}
		if isRival && (g.text == nil && !signed.IsConfidential() || g.text != nil && slices.Contains(t.Former, g.sumOf(&signed))) {
			g.copyTo(&merged, rival)
		}
	}
	merged.SetFence(merged.Fence)
	d.applyWithdrawals(&merged)
	if signed.HasFallback() && !signed.IsConfidential() { // only a signed fallback gets the key
		merged.Fallback.For = merged.ReleaseID()
	}
	ops, err := merged.OpsFrom(&signed)
	return append(valuesAfter(vals, ops), appspec.Op{Key: appspec.KeyGeneration, Value: stmt.AppendUint(nil, signed.Generation)}), err
}

// countTurns returns the values of the next root, which changes old to now. A spec that fills its root goes without turns,
// as a stored root may, unless an earlier root would then overrule it.
func (d *document) countTurns(vals []appspec.Op, old, now *appspec.Spec) ([]appspec.Op, error) {
	turns, isChanged, isNeeded := make([]turn, len(protections)), false, false
	for i, g := range protections {
		setter, t, _, err := d.readSetter(i)
		if err != nil {
			return nil, err
		}
		if g.text != nil && slices.Contains(t.Former, g.sumOf(now)) && !bytes.Equal(g.text(setter), g.text(now)) {
			isNeeded = true
		}
		if g.isTurned(old, now) {
			t.Count++
			if g.text != nil {
				t.Former = append(t.Former[max(0, len(t.Former)+1-maxFormerSums):], g.sumOf(old))
			}
		}
		turns[i], isChanged, isNeeded = t, isChanged || t.Count > 0, isNeeded || g.text == nil && t.Count > 0
	}
	if !isChanged {
		return vals, nil
	}
	value, err := stmt.Marshal(turns)
	if vals = valuesAfter(vals, []appspec.Op{{Key: appspec.KeyTurns, Value: value}}); len(vals) >= MaxOps && !isNeeded {
		vals = slices.DeleteFunc(vals, func(op appspec.Op) bool { return op.Key == appspec.KeyTurns })
	}
	return vals, err
}

// isOverruled reports whether the rivals would undo one of the ops that lead to now.
func (s *State) isOverruled(d *document, now *appspec.Spec, ops []appspec.Op) (bool, error) {
	vals, err := s.mergedValues(d)
	if err != nil || len(d.rivals) == 0 {
		return false, err
	}
	if vals, err = d.applyRivals(valuesAfter(vals, ops)); err != nil {
		return false, err
	}
	var got appspec.Spec
	got.SetValues(vals)
	undone, err := got.OpsFrom(now)
	return slices.ContainsFunc(undone, func(op appspec.Op) bool { return op.Key != appspec.KeyFallback && appspec.FindOp(ops, op.Key) >= 0 }), err
}

// CheckRivals refuses a client's statement that the merge would accept only because of rivals. One that has lost would
// count only in part, so its author must repeat the change. And a withdrawn delegate may make none.
func (s Local) CheckRivals(sts []*stmt.Statement) error {
	for _, st := range sts {
		var b specBody
		if st.Kind != stmt.KindSpec || s.ids.has(st.ID) || b.readHead(st.Body) != nil {
			continue
		}
		switch d := s.docs.get(b.instanceID(st.Author)); {
		case d == nil:
		case d.mayBeRival(st):
			return fmt.Errorf("%w: epoch %d of %s", ErrStale, st.Epoch, d.id)
		case slices.Contains(d.delegates, st.Author) && !slices.Contains(d.listDelegates(), st.Author):
			return fmt.Errorf("%w: %s is no longer a delegate of %s", stmt.ErrAuthority, st.Author, d.id)
		}
	}
	return nil
}
