package crdt

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// The document of an owner with a budget is a chain: each change depends only on the one before it,
// and of two changes that follow the same one, the lower ID counts. Such a document never enters the
// engine, whose memory has no bound that a budget could count, and it cannot freeze.

// makeChainRoom removes the changes that ch replaces, or returns why ch does not count.
func (s *State) makeChainRoom(d *document, ch *change) error {
	switch {
	case len(ch.deps) != 1:
		return fmt.Errorf("%w: a change of %s merges others, and its owner has a budget", ErrQuota, d.id)
	case ch.depth == len(d.order):
		return nil
	case ch.id.Compare(d.order[ch.depth].id) > 0:
		return fmt.Errorf("%w: another change of %s came first", ErrStale, d.id)
	}
	s.keepChain(d, d.order[:ch.depth])
	return nil
}

// cutToChain reduces the document of an owner that has just got a budget to a chain.
func (s *State) cutToChain(d *document) {
	chain := []*change{d.root}
	for _, c := range d.order[1:] { // by depth and ID, so the first that fits is the lowest
		if slices.Equal(c.deps, []stmt.ID{chain[len(chain)-1].id}) {
			chain = append(chain, c)
		}
	}
	s.keepChain(s.writableDoc(d), chain)
}

// keepChain drops all statements of d except chain, which starts with the root, and reports them as
// omitted.
func (s *State) keepChain(d *document, chain []*change) {
	for _, r := range d.storedRecords() {
		if !slices.ContainsFunc(chain, func(c *change) bool { return c.id == r.id }) {
			s.ids.drop(r.id)
			s.reportOmission(d.id, r)
		}
	}
	s.engine.Drop(d.id)
	d.order, d.linear, d.seen, d.proof = []*change{d.root}, nil, nil, nil
	d.bytes, d.seenBytes = len(d.root.raw), len(d.root.raw)
	for _, ch := range chain[1:] {
		if c, err := decodeChange(ch); err == nil && s.appendLinear(d, c) == nil { // both succeeded on arrival
			d.order, d.bytes = append(d.order, ch), d.bytes+len(ch.raw)
			d.markSeen(ch)
		}
	}
	s.dirtyInst[d.id] = struct{}{}
}
