package state

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/protocol/fence"
)

// Of two concurrent roots, only one counts. A protection that the other one has set must not end that way. So a root
// says how often the owner has changed each guard, and a document keeps the losing roots that have the latest change of
// one: its rivals.

const keyTurns = "turns"

// outbidEpochs is what a root adds to its epoch to beat all concurrent ones. The remainder still counts the roots.
const outbidEpochs = 1 << 32

// maxFormerSums is how many changes of one side a rival can bridge.
const maxFormerSums = 32

// guard is a setting that protects an instance. It has either compare or text.
type guard struct {
	copyTo func(to, from *Spec)
	// compare is a total order of the values of a fence's limit, in which the narrower one is less.
	compare func(a, b fence.Fence) int
	// text encodes a value that an older form changes without counting it. A rival therefore replaces only a value that
	// its own side has had.
	text func(*Spec) []byte
}

var guards = [...]guard{
	{
		copyTo: func(to, from *Spec) { to.Fence.Egress, to.Fence.FromFile = from.Fence.Egress, from.Fence.FromFile },
		compare: func(a, b fence.Fence) int {
			return cmp.Or(cmp.Compare(widthOf(a.Egress), widthOf(b.Egress)), cmp.Compare(a.Egress, b.Egress))
		},
	},
	{
		copyTo:  func(to, from *Spec) { to.Fence.Isolated = from.Fence.Isolated },
		compare: func(a, b fence.Fence) int { return cmp.Compare(byteOf(b.Isolated), byteOf(a.Isolated)) },
	},
	{
		copyTo: func(to, from *Spec) { to.Fence.Expires = from.Fence.Expires },
		compare: func(a, b fence.Fence) int {
			return cmp.Compare(cmp.Or(a.Expires, math.MaxInt64), cmp.Or(b.Expires, math.MaxInt64))
		},
	},
	{copyTo: copyHosts, text: encodeHosts},
	{
		copyTo: func(to, from *Spec) { to.PublicChain = from.PublicChain },
		text:   func(s *Spec) []byte { return []byte{byteOf(s.PublicChain)} },
	},
}

func byteOf(b bool) byte {
	if b {
		return 1
	}
	return 0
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

func encodeHosts(s *Spec) []byte {
	text := []byte{byteOf(s.AnyHost), byteOf(s.Labels[HostsLabel] != "")}
	for _, k := range s.Operators {
		text = append(text, k[:]...)
	}
	return text
}

// copyHosts also takes the voters that were chosen among the new hosts.
func copyHosts(to, from *Spec) {
	to.Operators, to.AnyHost, to.Leaving = from.Operators, from.AnyHost, from.Leaving
	if delete(to.Labels, HostsLabel); from.Labels[HostsLabel] != "" {
		if to.Labels == nil {
			to.Labels = map[string]string{}
		}
		to.Labels[HostsLabel] = from.Labels[HostsLabel]
	}
	if from.Term > to.Term && len(from.Voters) > 0 && len(to.Voters) > 0 {
		to.Voters, to.Term = from.Voters, from.Term
	}
}

func (g guard) sumOf(s *Spec) uint32 {
	sum := sha256.Sum256(g.text(s))
	return binary.BigEndian.Uint32(sum[:])
}

func (g guard) differs(a, b *Spec) bool {
	if g.text != nil {
		return !bytes.Equal(g.text(a), g.text(b))
	}
	return g.compare(a.Fence, b.Fence) != 0
}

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

// countTurns returns the values of the next root, which changes old to now.
func (d *document) countTurns(vals []Op, old, now *Spec) ([]Op, error) {
	turns, isChanged := make([]turn, len(guards)), false
	for i, g := range guards {
		_, t, _, err := d.readSetter(i)
		if err != nil {
			return nil, err
		}
		if g.differs(old, now) {
			if t.Count++; g.text != nil {
				t.Former = append(t.Former[max(0, len(t.Former)+1-maxFormerSums):], g.sumOf(old))
			}
		}
		turns[i], isChanged = t, isChanged || t.Count > 0
	}
	if !isChanged {
		return vals, nil
	}
	value, err := stmt.Marshal(turns)
	counted := valuesAfter(vals, []Op{{Key: keyTurns, Value: value}})
	if len(counted) >= MaxOps && now.Fence == old.Fence { // a spec that fills its root still takes new hosts
		return vals, err
	}
	return counted, err
}

// isHiddenFromOlderNodes reports whether such nodes, which keep no rivals, could miss a change that matters to them.
// They run no instance that has a fence already.
func isHiddenFromOlderNodes(old, now *Spec) bool {
	return old.Fence.IsZero() && !now.Fence.IsZero() || slices.ContainsFunc(guards[:], func(g guard) bool { return g.text != nil && g.differs(old, now) })
}
