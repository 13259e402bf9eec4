package appspec

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// differ collects the ops between two specs.
type differ struct {
	ops []Op
	err error
}

// addOp adds an op. A nil value removes the key.
func (d *differ) addOp(key string, v []byte) {
	if d.err != nil {
		return
	}
	if v == nil {
		v = []byte(cborNull)
	}
	if err := stmt.CheckCanonical(v); err != nil {
		d.err = fmt.Errorf("%w: %.32s: %w", stmt.ErrInvalid, key, err)
	} else if len(key) > MaxKey || len(v) > MaxValue {
		d.err = fmt.Errorf("%w: %.32q %w (%d bytes, at most %d)", stmt.ErrInvalid, key, ErrValueTooLarge, len(v), MaxValue)
	}
	d.ops = append(d.ops, Op{Key: key, Value: v})
}

// setOrRemove adds the op that sets a key to v, or removes the key.
func (d *differ) setOrRemove(key string, v any, removes, isValid bool) {
	if removes {
		d.addOp(key, nil)
		return
	}
	b, err := stmt.Marshal(v)
	switch {
	case d.err != nil:
	case err != nil:
		d.err = fmt.Errorf("%w: %.80q: %w", stmt.ErrInvalid, key, err)
	case !isValid:
		d.err = fmt.Errorf("%w: the value of %.80q", stmt.ErrInvalid, key)
	}
	d.addOp(key, b)
}

// diffUnknown adds an op for a key in Spec.Unknown. If a known field has an op for the same key,
// the field's value wins over v, and either value wins over a removal.
func (d *differ) diffUnknown(key string, v []byte) {
	i := FindOp(d.ops, key)
	switch {
	case i >= 0 && (v == nil || !IsNull(d.ops[i].Value)):
		return
	case i >= 0:
		d.ops = slices.Delete(d.ops, i, i+1)
	}
	d.addOp(key, v)
}
