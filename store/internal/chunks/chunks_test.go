package chunks

import (
	"testing"

	"pgregory.net/rapid"
)

func TestBitmapAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 200).Draw(t, "n")
		b, model := NewBitmap(n), map[int]bool{}
		for _, i := range rapid.SliceOf(rapid.IntRange(0, n-1)).Draw(t, "set") {
			b.Set(i)
			model[i] = true
		}
		for i := range n + 20 {
			if b.Has(i) != model[i] {
				t.Fatalf("bit %d", i)
			}
		}
	})
}
