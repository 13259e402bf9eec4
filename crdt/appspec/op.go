package appspec

import (
	"cmp"
	"slices"
	"strings"
)

// Op sets one key of a document; Value is canonical CBOR, and CBOR null (f6)
// removes the key.
type Op struct {
	Key   string
	Value []byte
}

// IsNull reports whether the value of an op removes its key.
func IsNull(v []byte) bool { return len(v) == 1 && v[0] == 0xf6 }

// compareOpKeys is the canonical order of keys: the shorter first.
func compareOpKeys(a, b string) int {
	return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b))
}

// FindOp returns the index of the op for a key, or -1.
func FindOp(ops []Op, key string) int {
	return slices.IndexFunc(ops, func(op Op) bool { return op.Key == key })
}

// SortOps puts ops into their canonical order.
func SortOps(ops []Op) {
	slices.SortFunc(ops, func(a, b Op) int { return compareOpKeys(a.Key, b.Key) })
}

// MaxValue is the largest encoded value of a spec key in bytes.
const MaxValue = 4 << 10

// Removal returns the op that removes a key.
func Removal(key string) Op { return Op{Key: key, Value: []byte(cborNull)} }
