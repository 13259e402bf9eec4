package crdt

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// ActorID identifies one writer of a document. Every Author draws a new random one, so a device
// restored from a backup cannot reuse it.
type ActorID [16]byte

// UnmarshalCBOR accepts a byte string of exactly 16 bytes.
func (a *ActorID) UnmarshalCBOR(b []byte) error {
	if len(b) != 17 || b[0] != 0x50 {
		return fmt.Errorf("%w: actor", stmt.ErrInvalid)
	}
	copy(a[:], b[1:])
	return nil
}

// Change is one verified spec statement. Ops are in canonical key order
// (length first) with no key twice.
type Change struct {
	ID    stmt.ID
	Actor ActorID
	Seq   uint64    // 1, 2, … per actor and epoch
	Deps  []stmt.ID // changes of the same epoch; empty in a root
	Time  int64     // Unix seconds, bounded by stmt.MaxTime
	Ops   []appspec.Op
}

// rootValues returns the values of a document that consists only of this root. The result may be
// c.Ops itself: do not modify it.
func (c *Change) rootValues() []appspec.Op {
	removes := func(op appspec.Op) bool { return appspec.IsNull(op.Value) }
	if !slices.ContainsFunc(c.Ops, removes) {
		return c.Ops
	}
	return slices.DeleteFunc(slices.Clone(c.Ops), removes)
}

// SpecEngine merges the changes of documents. [NewModel] defines the correct result. formd uses
// package crdt/automerge, and differential tests check that the two agree.
//
// The calling State has verified the signature, the owner and the limits. It passes dependencies
// first, and leaves no gap in an actor's sequence. Engines need not be safe for concurrent use.
type SpecEngine interface {
	// Root resets document doc to root.
	Root(doc appspec.DocID, root Change) error
	// Apply adds a change whose dependencies are in the document.
	Apply(doc appspec.DocID, c Change) error
	// Values returns the merged keys of doc, without the removed ones. The caller owns the map, but
	// must not modify its values.
	Values(doc appspec.DocID) (map[string][]byte, error)
	// Drop forgets doc.
	Drop(doc appspec.DocID)
}

// model is the reference engine: a flat map in which, for each key, the op with the highest
// (counter, actor) wins. A change numbers its ops consecutively, starting after the highest counter
// among its dependencies.
type model struct {
	docs map[appspec.DocID]*modelDoc
}

type modelDoc struct {
	max  map[stmt.ID]uint64 // the highest op counter of each change and its ancestors
	keys map[string]modelValue
}

type modelValue struct {
	counter uint64
	actor   ActorID
	value   []byte
}

// NewModel returns the pure-Go engine.
func NewModel() SpecEngine { return &model{docs: map[appspec.DocID]*modelDoc{}} }

func (m *model) Root(doc appspec.DocID, root Change) error {
	m.docs[doc] = &modelDoc{max: map[stmt.ID]uint64{}, keys: map[string]modelValue{}}
	root.Deps = nil
	return m.Apply(doc, root)
}

func (m *model) Apply(doc appspec.DocID, c Change) error {
	d := m.docs[doc]
	if d == nil {
		return fmt.Errorf("model: apply to %s: %w", doc, ErrNotFound)
	}
	var counter uint64
	for _, dep := range c.Deps {
		n, ok := d.max[dep]
		if !ok {
			return fmt.Errorf("model: apply to %s: %w", doc, ErrPending)
		}
		counter = max(counter, n)
	}
	for _, op := range c.Ops {
		counter++
		old, ok := d.keys[op.Key]
		if !ok || cmp.Or(cmp.Compare(old.counter, counter), bytes.Compare(old.actor[:], c.Actor[:])) < 0 {
			d.keys[op.Key] = modelValue{counter, c.Actor, op.Value}
		}
	}
	d.max[c.ID] = counter
	return nil
}

func (m *model) Values(doc appspec.DocID) (map[string][]byte, error) {
	d := m.docs[doc]
	if d == nil {
		return nil, fmt.Errorf("model: values of %s: %w", doc, ErrNotFound)
	}
	out := make(map[string][]byte, len(d.keys))
	for _, k := range slices.Sorted(maps.Keys(d.keys)) {
		if v := d.keys[k].value; !appspec.IsNull(v) {
			out[k] = v
		}
	}
	return out, nil
}

func (m *model) Drop(doc appspec.DocID) { delete(m.docs, doc) }
