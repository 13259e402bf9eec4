package state

import (
	"bytes"
	"cmp"
	"math"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/protocol/fence"
)

// Of two concurrent roots, only one counts. A limit of the other one must not end that way. So a root says how often the
// owner has changed each limit, and a document keeps the losing roots that have the latest change of one: its rivals.

const keyFenceTurns = "fenceturns"

// limitRule describes one of a fence's limits.
type limitRule struct {
	compare func(a, b fence.Fence) int // a total order of the values, in which the narrower one is less
	copyTo  func(to *fence.Fence, from fence.Fence)
}

var limitRules = [...]limitRule{
	{
		func(a, b fence.Fence) int {
			return cmp.Or(cmp.Compare(widthOf(a.Egress), widthOf(b.Egress)), cmp.Compare(a.Egress, b.Egress))
		},
		func(to *fence.Fence, from fence.Fence) { to.Egress, to.FromFile = from.Egress, from.FromFile },
	},
	{
		func(a, b fence.Fence) int { return cmp.Compare(reachOf(a), reachOf(b)) },
		func(to *fence.Fence, from fence.Fence) { to.Isolated = from.Isolated },
	},
	{
		func(a, b fence.Fence) int {
			return cmp.Compare(cmp.Or(a.Expires, math.MaxInt64), cmp.Or(b.Expires, math.MaxInt64))
		},
		func(to *fence.Fence, from fence.Fence) { to.Expires = from.Expires },
	},
}

func reachOf(f fence.Fence) int {
	if f.Isolated {
		return 0
	}
	return 1
}

func widthOf(list fence.Egress) int {
	switch list {
	case fence.None:
		return 0
	case fence.Any:
		return math.MaxInt
	}
	return len(list)
}

// fenceRoot is a root that follows a change of the fence. It is never modified.
type fenceRoot struct {
	rec
	fence fence.Fence
	turns [len(limitRules)]uint64
}

// readFenceRoot returns nil if the owner has not changed the fence, or if this version cannot read it.
func readFenceRoot(r rec, c Change) *fenceRoot {
	at := slices.IndexFunc(c.Ops, func(op Op) bool { return op.Key == keyFenceTurns })
	var turns []uint64
	if at < 0 || stmt.Unmarshal(c.Ops[at].Value, &turns) != nil || len(turns) != len(limitRules) || !isValidCounter(slices.Max(turns)) {
		return nil
	}
	var s Spec
	if s.setValues(c.rootValues()); s.Unknown[keyFence] != nil {
		return nil
	}
	return &fenceRoot{r, s.Fence, [len(limitRules)]uint64(turns)}
}

// findSetter returns the root that decides one limit, or nil. Of two concurrent changes, the narrower one does.
func findSetter(roots []*fenceRoot, limit int) (best *fenceRoot) {
	for _, r := range roots {
		if r != nil && r.turns[limit] > 0 && (best == nil || cmp.Or(cmp.Compare(best.turns[limit], r.turns[limit]),
			limitRules[limit].compare(r.fence, best.fence), cmp.Compare(best.epoch, r.epoch), r.id.Compare(best.id)) < 0) {
			best = r
		}
	}
	return best
}

// listFenceRoots may have nil as its first element.
func (d *document) listFenceRoots() []*fenceRoot {
	return append([]*fenceRoot{d.fenceRoot}, d.rivals...)
}

// chooseRivals returns those of the losing roots that decide a limit.
func (d *document) chooseRivals(losers []*fenceRoot) (rivals []*fenceRoot) {
	all := append([]*fenceRoot{d.fenceRoot}, losers...)
	for limit := range limitRules {
		if r := findSetter(all, limit); r != nil && r != d.fenceRoot && !slices.Contains(rivals, r) {
			rivals = append(rivals, r)
		}
	}
	return rivals
}

// isRival reports whether a losing root, which may be nil, would decide a limit.
func (d *document) isRival(r *fenceRoot) bool {
	return r != nil && slices.Contains(d.chooseRivals(append(slices.Clone(d.rivals), r)), r)
}

// mayBeRival is isRival for a statement of an earlier epoch whose signature is not checked yet.
func (d *document) mayBeRival(st *stmt.Statement) bool {
	if !bytes.Contains(st.Body, []byte(keyFenceTurns)) {
		return false
	}
	b, c, err := decodeSpec(st)
	return err == nil && b.isRoot() && d.isRival(readFenceRoot(recOf(st), c))
}

// setRivals chooses the rivals of a writable document anew.
func (s *State) setRivals(d *document, losers []*fenceRoot) {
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
	return lists.Map(d.rivals, func(r *fenceRoot) rec { return r.rec })
}

// applyRivals returns the values of a document with the limits of its rivals.
func (d *document) applyRivals(vals []Op) ([]Op, error) {
	var signed Spec
	if signed.setValues(vals); signed.Unknown[keyFence] != nil || signed.IsConfidential() {
		return vals, nil
	}
	merged, f := signed.clone(), signed.Fence
	for limit, rule := range limitRules {
		if r := findSetter(d.listFenceRoots(), limit); r != nil {
			rule.copyTo(&f, r.fence)
		}
	}
	merged.SetFence(f)
	ops, err := merged.opsFrom(&signed)
	return append(valuesAfter(vals, ops), Op{Key: keyGeneration, Value: stmt.AppendUint(nil, signed.Generation)}), err
}

// countTurns returns the values of the next root, in which the fence changes from old to now.
func (d *document) countTurns(vals []Op, old, now fence.Fence) []Op {
	value, isChanged := stmt.AppendArray(nil, len(limitRules)), false
	for limit, rule := range limitRules {
		var turn uint64
		if r := findSetter(d.listFenceRoots(), limit); r != nil {
			turn = r.turns[limit]
		}
		if rule.compare(old, now) != 0 {
			turn++
		}
		value, isChanged = stmt.AppendUint(value, turn), isChanged || turn > 0
	}
	if !isChanged {
		return vals
	}
	return valuesAfter(vals, []Op{{Key: keyFenceTurns, Value: value}})
}
