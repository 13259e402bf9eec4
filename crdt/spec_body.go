package crdt

import (
	"fmt"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// specBody is the body of a spec statement; the field comments give the CBOR keys. In the envelope,
// Epoch is the document's epoch (from 1) and Seq is the actor's change number (from 1, without
// gaps). Deps are the changes that the author has seen, or in a root the heads that it replaces.
type specBody struct {
	Device  stmt.Key     // dev
	Counter uint64       // ctr
	Actor   ActorID      // act
	Root    stmt.ID      // root: the ID of the epoch's root; absent in a root
	Ops     []appspec.Op // ops: a map, in canonical key order, no key twice
	// Delegates are the other keys that may change the document in this epoch, sorted. Only a root
	// has them, so the owner signs them.
	Delegates []stmt.Key // delegates
	// Owner is set only in a delegate's change.
	Owner stmt.Key // own
}

func (b *specBody) isRoot() bool { return b.Root == stmt.ID{} }

func (b *specBody) instanceID(author stmt.Key) appspec.DocID {
	return appspec.InstanceID(ownerOf(author, b.Owner), b.Device, b.Counter)
}

// ownerOf returns own, or author if own is zero.
func ownerOf(author, own stmt.Key) stmt.Key {
	if own.IsZero() {
		return author
	}
	return own
}

// OwnerOf returns the owner that an owner, spec, secret or record statement is about: its author, or the
// owner that a delegate names.
func OwnerOf(st *stmt.Statement) stmt.Key {
	if st.Kind != stmt.KindSpec && st.Kind != stmt.KindRecord {
		return st.Author
	}
	var b specBody
	if b.readHead(st.Body) != nil {
		return st.Author // decodeSpec refuses it later
	}
	return ownerOf(st.Author, b.Owner)
}

func (b *specBody) validate(st *stmt.Statement) error {
	switch {
	case st.Epoch < 1 || st.Seq < 1:
		return fmt.Errorf("%w: epoch %d, seq %d", stmt.ErrInvalid, st.Epoch, st.Seq)
	case b.isRoot() && st.Seq != 1:
		return fmt.Errorf("%w: root with seq %d", stmt.ErrInvalid, st.Seq)
	case b.isRoot() && !b.Owner.IsZero():
		return fmt.Errorf("%w: root by a delegate", stmt.ErrInvalid)
	case b.Owner == st.Author:
		return fmt.Errorf("%w: the owner is its own delegate", stmt.ErrInvalid)
	case !b.isRoot() && len(st.Deps) == 0:
		return fmt.Errorf("%w: change without dependencies", stmt.ErrInvalid)
	case !b.isRoot() && len(b.Delegates) > 0:
		return fmt.Errorf("%w: delegates in a change", stmt.ErrInvalid)
	case len(b.Ops) == 0 || len(b.Ops) > MaxOps:
		return fmt.Errorf("%w: %d ops", stmt.ErrInvalid, len(b.Ops))
	case !b.Owner.IsZero() && (appspec.NeedsOwner(b.Ops) || appspec.FindOp(b.Ops, appspec.KeyMarks) >= 0):
		return fmt.Errorf("%w: a delegate's change of the hosts or the partition contract, or order of a takeover", stmt.ErrInvalid)
	}
	return checkDelegates(st.Author, b.Delegates)
}

func checkDelegates(owner stmt.Key, keys []stmt.Key) error {
	if len(keys) > MaxDelegates {
		return fmt.Errorf("%w: %d delegates, at most %d", stmt.ErrInvalid, len(keys), MaxDelegates)
	}
	for i, k := range keys {
		if k.IsZero() || k == owner || i > 0 && keys[i-1].Compare(k) >= 0 {
			return fmt.Errorf("%w: delegates out of order, repeated, or the owner", stmt.ErrInvalid)
		}
	}
	return nil
}

// precheckSpec checks only the instance and epoch of a spec statement. Its ops are decoded after
// the signature check.
func (s *State) precheckSpec(st *stmt.Statement, read *Decoded) error {
	b := &specBody{}
	if read != nil && read.spec != nil {
		b = read.spec
	} else if err := b.readHead(st.Body); err != nil {
		return fmt.Errorf("%w: %w", stmt.ErrInvalid, err)
	}
	d := s.docs.get(b.instanceID(st.Author))
	switch {
	case d == nil:
	case st.Epoch < d.epoch && s.queueOmissions && b.Root != (stmt.ID{}) && d.prior.wasOmitted(st.ID, st.Epoch):
		return d.checkAuthor(st.Author) // let it through to reportLateChange
	case st.Epoch < d.epoch && !d.mayBeRival(st):
		return fmt.Errorf("%w: epoch %d of %s", ErrStale, st.Epoch, d.id)
	case st.Epoch == d.epoch && b.Root == d.root.id:
		return d.checkAuthor(st.Author)
	}
	return nil
}

// readHead decodes the fields that identify the document and the epoch.
func (b *specBody) readHead(body []byte) error { return stmt.Fields(body, b.readField) }

func (b *specBody) readField(key, value []byte) (err error) {
	switch string(key) {
	case "dev":
		err = b.Device.UnmarshalCBOR(value)
	case "ctr":
		b.Counter, err = stmt.Uint(value)
	case "root":
		err = b.Root.UnmarshalCBOR(value)
	case "own":
		err = b.Owner.UnmarshalCBOR(value)
	}
	return err
}

// decodeSpec checks everything about a spec statement that needs no state.
func decodeSpec(st *stmt.Statement) (*specBody, Change, error) {
	var b specBody
	err := stmt.Fields(st.Body, func(key, value []byte) (err error) {
		switch string(key) {
		case "act":
			return b.Actor.UnmarshalCBOR(value)
		case "delegates":
			b.Delegates, err = appspec.ReadKeys(value)
		case "ops":
			b.Ops, err = readOps(value)
		default:
			err = b.readField(key, value)
		}
		return err
	})
	if err != nil {
		return nil, Change{}, fmt.Errorf("%w: %w", stmt.ErrInvalid, err)
	}
	if err := b.validate(st); err != nil {
		return nil, Change{}, err
	}
	return &b, b.toChange(st), nil
}

func (b *specBody) toChange(st *stmt.Statement) Change {
	c := Change{ID: st.ID, Actor: b.Actor, Seq: st.Seq, Time: st.Time, Ops: b.Ops}
	if !b.isRoot() {
		c.Deps = st.Deps
	}
	return c
}

// readOps decodes a canonical map, so the ops are in canonical order.
func readOps(b []byte) (ops []appspec.Op, err error) {
	ops = make([]appspec.Op, 0, 16) // enough for most statements
	err = stmt.Fields(b, func(key, value []byte) error {
		if len(key) == 0 || len(key) > appspec.MaxKey || len(value) > appspec.MaxValue {
			return fmt.Errorf("op %.32q with %d bytes", key, len(value))
		}
		ops = append(ops, appspec.Op{Key: appspec.InternKey(key), Value: value})
		return nil
	})
	return ops, err
}

// encode returns the canonical bytes of b.
func (b *specBody) encode() ([]byte, error) {
	size, n := 256+len(b.Delegates)*34, 4
	for _, op := range b.Ops {
		size += 3 + len(op.Key) + len(op.Value)
	}
	for _, has := range []bool{!b.Owner.IsZero(), !b.isRoot(), len(b.Delegates) > 0} {
		if has {
			n++
		}
	}
	out := stmt.AppendMap(make([]byte, 0, size), n)
	out = stmt.AppendBytes(stmt.AppendText(out, "act"), b.Actor[:])
	out = stmt.AppendUint(stmt.AppendText(out, "ctr"), b.Counter)
	out = stmt.AppendBytes(stmt.AppendText(out, "dev"), b.Device[:])
	out = stmt.AppendMap(stmt.AppendText(out, "ops"), len(b.Ops))
	for _, op := range b.Ops {
		out = append(stmt.AppendText(out, op.Key), op.Value...)
	}
	if !b.Owner.IsZero() {
		out = stmt.AppendBytes(stmt.AppendText(out, "own"), b.Owner[:])
	}
	if !b.isRoot() {
		out = stmt.AppendBytes(stmt.AppendText(out, "root"), b.Root[:])
	}
	if len(b.Delegates) > 0 {
		out = stmt.AppendArray(stmt.AppendText(out, "delegates"), len(b.Delegates))
		for _, k := range b.Delegates {
			out = stmt.AppendBytes(out, k[:])
		}
	}
	return out, stmt.CheckCanonical(out)
}
