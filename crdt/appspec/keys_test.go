package appspec

import (
	"bytes"
	"testing"

	"github.com/formthefog/formation/crdt/stmt"
)

// FuzzValue checks that a value which one version reads is signed again as one that reads the same, and that any other
// is kept byte for byte.
func FuzzValue(f *testing.F) {
	for _, k := range keys {
		for _, value := range []any{"web", 2, true, []string{"a"}, map[string]any{"id": "a"}} {
			raw, err := stmt.Marshal(value)
			if err != nil {
				f.Fatal(err)
			}
			f.Add(k.name, raw)
			f.Add(k.name+"0", raw)
		}
	}
	f.Fuzz(func(t *testing.T, name string, raw []byte) {
		if stmt.CheckCanonical(raw) != nil || IsNull(raw) || name == "" || len(name) > MaxKey || len(raw) > MaxValue {
			t.Skip("no statement has this op")
		}
		var read, again Spec
		read.SetValues([]Op{{name, raw}})
		if kept, isUnknown := read.Unknown[name]; isUnknown && !bytes.Equal(kept, raw) {
			t.Fatalf("%q was kept as %x", name, kept)
		}
		ops, err := read.OpsFrom(&Spec{})
		if err != nil {
			t.Fatalf("what was read cannot be signed: %v", err)
		}
		again.SetValues(ops)
		if differ, err := again.OpsFrom(&read); err != nil || len(differ) > 0 {
			t.Errorf("%q reads differently after it was signed again: %q, %v", name, differ, err)
		}
	})
}
