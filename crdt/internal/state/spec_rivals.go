package state

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/protocol/fence"
)

// Of two concurrent roots, only one counts. A protection that the other one has set must not end that way. So a root
// says how often the owner has changed each guard, and a document keeps the losing roots that have the latest change of
// one: its rivals.

const keyTurns = "turns"

// maxFormerSums is how many changes of one side a rival can bridge.
const maxFormerSums = 16

// turn is how often the owner has changed a guard. For one with a text, Former has the sums of its last values.
type turn struct {
	_      struct{} `cbor:",toarray"`
	Count  uint64
	Former []uint32
}

// turnedRoot is a root that follows a change of a guard. It is never modified.
type turnedRoot struct {
	rec
	fence  fence.Fence
	counts [len(guards)]uint64
}

// readTurns returns nil unless a root has valid turns.
func readTurns(c Change) (turns []turn) {
	at := slices.IndexFunc(c.Ops, func(op Op) bool { return op.Key == keyTurns })
	if at < 0 || stmt.Unmarshal(c.Ops[at].Value, &turns) != nil || len(turns) != len(guards) ||
		slices.ContainsFunc(turns, func(t turn) bool { return !isValidCounter(t.Count) }) {
		return nil
	}
	return turns
}

// readTurnedRoot returns nil if the owner has changed no guard, or if this version cannot read the fence.
func readTurnedRoot(r rec, c Change) *turnedRoot {
	turns := readTurns(c)
	if turns == nil {
		return nil
	}
	var s Spec
	if s.setValues(c.rootValues()); s.Unknown[keyFence] != nil {
		return nil
	}
	return &turnedRoot{r, s.Fence, [len(guards)]uint64(lists.Map(turns, func(t turn) uint64 { return t.Count }))}
}

// findSetter returns the root with the latest change of a guard, or nil. Of two equally late changes of a limit, that
// is the narrower one.
func findSetter(roots []*turnedRoot, g int) (best *turnedRoot) {
	compare := guards[g].compare
	if compare == nil {
		compare = func(_, _ fence.Fence) int { return 0 }
	}
	for _, r := range roots {
		if r != nil && r.counts[g] > 0 && (best == nil || cmp.Or(cmp.Compare(best.counts[g], r.counts[g]),
			compare(r.fence, best.fence), cmp.Compare(best.epoch, r.epoch), r.id.Compare(best.id)) < 0) {
			best = r
		}
	}
	return best
}

// readSetter returns the values and the turn of findSetter's root. The spec is nil if there is none.
func (d *document) readSetter(g int) (s *Spec, t turn, isRival bool, err error) {
	r := findSetter(d.listTurnedRoots(), g)
	if r == nil {
		return nil, t, false, nil
	}
	c, err := decodeChange(&change{rec: r.rec})
	if err != nil {
		return nil, t, false, err
	}
	s = &Spec{}
	s.setValues(c.rootValues())
	return s, readTurns(c)[g], r != d.turnedRoot, nil
}

// listTurnedRoots may have nil as its first element.
func (d *document) listTurnedRoots() []*turnedRoot {
	return append([]*turnedRoot{d.turnedRoot}, d.rivals...)
}

func (d *document) sumTurns() Turns {
	var n [len(guards)]uint32
	for _, r := range d.listTurnedRoots() {
		for g := 0; r != nil && g < len(n); g++ {
			n[g] = max(n[g], uint32(r.counts[g]))
		}
	}
	return Turns{n[guardEgress] + n[guardIsolation] + n[guardLifetime], n[guardHosts], n[guardPassword]}
}

// chooseRivals returns those of the losing roots that have the latest change of a guard.
func (d *document) chooseRivals(losers []*turnedRoot) (rivals []*turnedRoot) {
	all := append([]*turnedRoot{d.turnedRoot}, losers...)
	for g := range guards {
		if r := findSetter(all, g); r != nil && r != d.turnedRoot && !slices.Contains(rivals, r) {
			rivals = append(rivals, r)
		}
	}
	return rivals
}

// isRival reports whether a losing root, which may be nil, would be kept.
func (d *document) isRival(r *turnedRoot) bool {
	return r != nil && slices.Contains(d.chooseRivals(append(slices.Clone(d.rivals), r)), r)
}

// mayBeRival is isRival for a statement of an earlier epoch whose signature is not checked yet.
func (d *document) mayBeRival(st *stmt.Statement) bool {
	if !bytes.Contains(st.Body, []byte(keyTurns)) {
		return false
	}
	b, c, err := decodeSpec(st)
	return err == nil && b.isRoot() && d.isRival(readTurnedRoot(recOf(st), c))
}

// setRivals chooses the rivals of a writable document anew.
func (s *State) setRivals(d *document, losers []*turnedRoot) {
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
	return lists.Map(d.rivals, func(r *turnedRoot) rec { return r.rec })
}

// applyRivals returns the values of a document with the guards of its rivals.
func (d *document) applyRivals(vals []Op) ([]Op, error) {
	var signed Spec
	if signed.setValues(vals); signed.Unknown[keyFence] != nil {
		return vals, nil
	}
	merged := signed.clone()
	for i, g := range guards {
		rival, t, isRival, err := d.readSetter(i)
		if err != nil {
			return nil, err
		}
		if isRival && (g.text == nil && !signed.IsConfidential() || g.text != nil && slices.Contains(t.Former, g.sumOf(&signed))) {
			g.copyTo(&merged, rival)
		}
	}
	merged.SetFence(merged.Fence)
	ops, err := merged.opsFrom(&signed)
	return append(valuesAfter(vals, ops), Op{Key: keyGeneration, Value: stmt.AppendUint(nil, signed.Generation)}), err
}

// countTurns returns the values of the next root, which changes old to now. A spec that fills its root goes without turns,
// as those of older versions do, unless an earlier root would then overrule it.
func (d *document) countTurns(vals []Op, old, now *Spec) ([]Op, error) {
	turns, isChanged, isNeeded := make([]turn, len(guards)), false, false
	for i, g := range guards {
		setter, t, _, err := d.readSetter(i)
		if err != nil {
			return nil, err
		}
		if g.text != nil && slices.Contains(t.Former, g.sumOf(now)) && !bytes.Equal(g.text(setter), g.text(now)) {
			isNeeded = true
		}
		if g.isTurned(old, now) {
			if t.Count++; g.text != nil {
				t.Former = append(t.Former[max(0, len(t.Former)+1-maxFormerSums):], g.sumOf(old))
			}
		}
		turns[i], isChanged, isNeeded = t, isChanged || t.Count > 0, isNeeded || g.text == nil && t.Count > 0
	}
	if !isChanged {
		return vals, nil
	}
	value, err := stmt.Marshal(turns)
	if vals = valuesAfter(vals, []Op{{Key: keyTurns, Value: value}}); len(vals) >= MaxOps && !isNeeded {
		vals = slices.DeleteFunc(vals, func(op Op) bool { return op.Key == keyTurns })
	}
	return vals, err
}
