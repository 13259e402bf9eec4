package des

import (
	"errors"
	"math"
	"math/bits"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// bitset is a set of nodes.
type bitset []uint64

func (b *bitset) set(i int, in bool) {
	for len(*b) <= i/64 {
		*b = append(*b, 0)
	}
	if in {
		(*b)[i/64] |= 1 << (i % 64)
	} else {
		(*b)[i/64] &^= 1 << (i % 64)
	}
}

func (b bitset) has(i int) bool { return i/64 < len(b) && b[i/64]>>(i%64)&1 == 1 }

func (b bitset) word(i int) uint64 {
	if i < len(b) {
		return b[i]
	}
	return 0
}

type trackedStatement struct {
	Spread
	id   stmt.ID
	to   bitset // the nodes that should get it; shared
	have bitset
	n    int // size of have
	next int // see updateProgress
}

func (w *watchState) setAwake(i int, awake bool) {
	if w.lent {
		w.awake, w.lent = slices.Clone(w.awake), false
	}
	w.awake.set(i, awake)
}

func (s *Sim) trackStatements(n *node, vs []stmt.Verified) {
	w := s.watch
	if w == nil {
		return
	}
	for _, v := range vs {
		st := v.Statement()
		if w.byID[st.ID] != nil {
			continue
		}
		sp := &trackedStatement{Kind: st.Kind, By: int(n.i), Made: s.now, id: st.ID, to: w.awake}
		w.lent = true
		w.byID[st.ID] = sp
		w.spreading = append(w.spreading, sp)
		w.recordArrival(s, sp, n.i)
	}
}

func (s *Sim) trackArrivals(n *node, b batch, errs []error) {
	w := s.watch
	if w == nil || len(w.byID) == 0 {
		return
	}
	for i, v := range b.vs {
		if errs[i] != nil && !errors.Is(errs[i], crdt.ErrStale) { // stale means that n has a later one
			continue
		}
		if sp := w.byID[v.Statement().ID]; sp != nil {
			w.recordArrival(s, sp, n.i)
		}
	}
}

func (w *watchState) recordArrival(s *Sim, sp *trackedStatement, i int32) {
	if sp.have.has(int(i)) {
		return
	}
	sp.have.set(int(i), true)
	sp.n++
	w.updateProgress(s, sp)
}

// mostFraction is the fraction of nodes for Spread.Most.
const mostFraction = 0.99

// updateProgress records how far a statement has spread, and stops tracking it once all nodes have
// it. It recounts only when enough nodes have received it to reach the next mark.
func (w *watchState) updateProgress(s *Sim, sp *trackedStatement) {
	if sp.n < sp.next {
		return
	}
	to, missing := 0, 0
	for i, word := range sp.to {
		word &= w.awake.word(i)
		to += bits.OnesCount64(word)
		missing += bits.OnesCount64(word &^ sp.have.word(i))
	}
	sp.Nodes = to - missing
	took := s.now - sp.Made
	for _, m := range []struct {
		took  *time.Duration
		least float64 // fraction of the nodes
	}{{&sp.Half, 0.5}, {&sp.Most, mostFraction}, {&sp.All, 1}} {
		if *m.took != 0 {
			continue
		}
		if lacks := missing - to + int(math.Ceil(m.least*float64(to))); lacks > 0 {
			sp.next = sp.n + lacks
			return
		}
		*m.took = max(took, 1)
	}
	w.finishSpread(s, sp)
}

func (w *watchState) finishSpread(s *Sim, sp *trackedStatement) {
	delete(w.byID, sp.id)
	w.spreading = slices.DeleteFunc(w.spreading, func(o *trackedStatement) bool { return o == sp })
	w.Spread(s.now, sp.Spread)
}

// overtakenAfter is how old a statement must be to count as overtaken, when the nodes have
// converged and not all have received it.
const overtakenAfter = 5 * time.Second

// finishStalledSpreads checks the statements that will spread no further, because the missing nodes
// are down or have a later one.
func (s *Sim) finishStalledSpreads() {
	w := s.watch
	if w == nil {
		return
	}
	for _, sp := range slices.Clone(w.spreading) {
		sp.next = 0
		w.updateProgress(s, sp)
	}
	if len(w.spreading) == 0 || s.now-w.spreading[0].Made < overtakenAfter || !s.Converged() {
		return
	}
	for _, sp := range slices.Clone(w.spreading) {
		if s.now-sp.Made >= overtakenAfter {
			sp.Open = true
			w.finishSpread(s, sp)
		}
	}
}

// Spreading returns the statements that are still spreading.
func (s *Sim) Spreading() (out []Spread) {
	if s.watch == nil {
		return nil
	}
	for _, sp := range s.watch.spreading {
		one := sp.Spread
		one.Open = true
		out = append(out, one)
	}
	return out
}
