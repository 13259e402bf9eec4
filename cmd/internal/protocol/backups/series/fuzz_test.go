package series

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/fxamacker/cbor/v2"
)

// FuzzIndex gives a reader and a later writer an index that a hostile node has signed, or any other bytes.
func FuzzIndex(f *testing.F) {
	intact, m := memoryPlace{}, imageOf(2, 2)
	b, err := newHost(nodeA).write(seriesIn(intact), m, false)
	must(f, err)
	x, err := seriesIn(intact).loadIndex(ctx, b.ID)
	must(f, err)
	plain, err := cbor.Marshal(x)
	must(f, err)
	// Each process has another ID and other ciphertexts, so inputs have placeholders for those.
	own := [][]byte{[]byte(b.ID), x.Manifest}
	for _, name := range slices.Sorted(maps.Keys(x.Objects)) {
		own = append(own, new(x.Objects[name]).Sum[:])
	}
	placeholder := func(n int) []byte { return bytes.Repeat([]byte{'A' + byte(n)}, len(own[n])) }
	for n := range own {
		plain = bytes.ReplaceAll(plain, own[n], placeholder(n))
	}
	f.Add(plain)
	f.Fuzz(func(t *testing.T, plain []byte) {
		for n := range own {
			plain = bytes.ReplaceAll(plain, placeholder(n), own[n])
		}
		p := maps.Clone(intact)
		s := seriesIn(p)
		if _, err := s.openIndex(b.ID, plain); err == nil {
			t.Fatal("an index without a signature was accepted")
		}
		p[s.path(indexFolder, b.ID)] = s.encodeIndex(b.ID, plain, nodeB)
		if err := restores(s, b.ID, m); err != nil && !errors.Is(err, ErrDamaged) && !errors.Is(err, errWrongData) {
			t.Fatal(err)
		}
		if _, err := newHost(nodeA).write(s, m, false); err != nil {
			t.Fatal(err)
		}
	})
}

func FuzzPage(f *testing.F) {
	plain, _ := encodePage([]entry{{block: 1, bundle: "a", length: 9}, {block: 7, bundle: "b", offset: 3}})
	f.Add(plain, int64(8*BlockSize))
	f.Fuzz(func(t *testing.T, plain []byte, size int64) {
		entries, _ := decodePage(plain, page{Blocks: len(plain) / entrySize, Bundles: []bundleUse{{Object: "a"}, {Object: "b"}}}, size)
		for n, e := range entries {
			if int64(e.block)*BlockSize >= size || e.length > 2*BlockSize || n > 0 && entries[n-1].block >= e.block {
				t.Fatalf("accepted %+v", entries)
			}
		}
	})
}

func FuzzKeep(f *testing.F) {
	f.Add("last=24,daily=7")
	f.Fuzz(func(t *testing.T, text string) {
		if k, err := ParseKeep(text); err == nil {
			if again, err := ParseKeep(k.String()); err != nil || again != k {
				t.Fatalf("%q reads as %s, and that as %s, %v", text, k, again, err)
			}
		}
	})
}
