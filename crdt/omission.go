package crdt

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// maxQueuedOmissions is the most omissions that a State queues for its Replica.
const maxQueuedOmissions = 4096

// Omission is a change of an instance that a later epoch left out, because the author of the new
// root had not seen it. The change has no effect; its author may want to repeat it.
type Omission struct {
	ID       stmt.ID
	Author   stmt.Key
	Epoch    uint64
	SignedAt int64     // Unix seconds, by its author's clock
	FoundAt  time.Time // by this node's clock
	Root     bool      // it is a root that lost to another root of the same epoch
	Ops      []appspec.Op
}

// priorEpochs lists the changes of the earlier epochs, from first to epoch, that a document has
// either included or reported as omitted.
type priorEpochs struct {
	first, epoch uint64
	ids          []priorID
}

// priorID identifies a change by its epoch and the first 8 bytes of its ID.
type priorID struct{ epoch, id uint64 }

// maxPriorIDs limits the IDs kept of epochs before the previous one. They matter after a burst of
// short epochs, while other devices still work on an earlier one.
const maxPriorIDs = 16

func priorOf(id stmt.ID, epoch uint64) priorID {
	return priorID{epoch, binary.BigEndian.Uint64(id[:8])}
}

// wasOmitted reports whether a statement of an older epoch was left out. It reports false if this
// State never had that epoch.
func (p *priorEpochs) wasOmitted(id stmt.ID, epoch uint64) bool {
	return p.epoch != 0 && p.first <= epoch && epoch <= p.epoch && !slices.Contains(p.ids, priorOf(id, epoch)) && len(p.ids) < 4*RerootChanges
}

// closeEpoch reports the changes of d that a new root with these heads leaves out, and returns the
// priorEpochs of the new document.
func (s *State) closeEpoch(d *document, heads []stmt.ID, epoch uint64) priorEpochs {
	p := priorEpochs{first: d.epoch, epoch: d.epoch}
	if old := d.prior; old.epoch != 0 && old.epoch+1 == d.epoch {
		p.first = old.first
		p.ids = append(make([]priorID, 0, len(old.ids)+len(d.order)), old.ids...)
		for len(p.ids) > maxPriorIDs && p.first < d.epoch {
			p.ids = slices.DeleteFunc(p.ids, func(x priorID) bool { return x.epoch == p.first })
			p.first++
		}
	}
	taken := map[stmt.ID]bool{}
	for todo := slices.Clone(heads); len(todo) > 0; {
		id := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		if c := d.findChange(id); c != nil && !taken[id] {
			todo = append(todo, c.deps...)
		}
		taken[id] = true
	}
	for _, c := range d.order {
		// The old root counts as included, unless the new one follows too few roots for that.
		if !taken[c.id] && (c != d.root || d.epoch%outbidEpochs >= epoch%outbidEpochs) {
			s.reportOmission(d.id, c.rec)
		}
		p.ids = append(p.ids, priorOf(c.id, c.epoch))
	}
	return p
}

// OmittedChange is an omitted statement that a State queues for its Replica.
type OmittedChange struct {
	Doc appspec.DocID
	ID  stmt.ID
	Raw []byte
}

func (s *State) reportOmission(id appspec.DocID, r rec) {
	if !s.queueOmissions || len(s.omitted) >= maxQueuedOmissions {
		return
	}
	if c, err := decodeChange(&change{rec: r}); err != nil || !isOnlyStop(c.Ops) {
		s.omitted = append(s.omitted, OmittedChange{id, r.id, r.raw})
	}
}

// reportLateChange reports a change of an earlier epoch that arrives after the new root.
func (s *State) reportLateChange(d *document, r rec) {
	if d.prior.wasOmitted(r.id, r.epoch) {
		d.prior.ids = append(d.prior.ids, priorOf(r.id, r.epoch))
		s.reportOmission(d.id, r)
	}
}

// OmissionOf describes the omitted spec statement st.
func OmissionOf(st *stmt.Statement, foundAt time.Time) (Omission, error) {
	b, c, err := decodeSpec(st)
	if err != nil {
		return Omission{}, err
	}
	ops := slices.DeleteFunc(c.Ops, func(op appspec.Op) bool { return op.Key == appspec.KeyTurns || op.Key == appspec.KeyMarks }) // no settings
	return Omission{ID: st.ID, Author: st.Author, Epoch: st.Epoch, SignedAt: st.Time, FoundAt: foundAt, Root: b.isRoot(), Ops: ops}, nil
}
