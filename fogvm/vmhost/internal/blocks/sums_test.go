package blocks

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"testing"
)

func TestDamageIsFoundAlsoAfterAMergeAndIsNotBuiltOn(t *testing.T) {
	for name, damage := range map[string]func(f *os.File) error{
		"a changed byte": func(f *os.File) error { _, err := f.WriteAt([]byte{9}, Size+5); return err },
		"a hole":         func(f *os.File) error { return punchHole(f, Size, Size) },
	} {
		t.Run(name, func(t *testing.T) {
			h := &history{t: t, dir: t.TempDir(), disk: slices.Concat(bytes.Repeat([]byte{1}, 2*Size), make([]byte, 3*Size))}
			h.keep("the whole disk")
			copy(h.disk[2*Size:], bytes.Repeat([]byte{2}, 3*Size))
			h.keep("an image of the changes")
			f, err := os.OpenFile(h.files[0], os.O_RDWR, 0)
			if err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(damage(f), f.Close(), Merge(h.files[1], h.files[0])); err != nil {
				t.Fatal(err)
			}
			h.files[0] = ""
			s := h.stack(2)
			defer s.Close()
			sent := Send(t.Context(), new(bytes.Buffer), s, func(int64) error { return nil })
			if verified := s.Verify(); !errors.Is(verified, ErrDamaged) || !errors.Is(sent, ErrDamaged) {
				t.Errorf("Verify returns %v, and Send %v", verified, sent)
			}
			h.keep("the whole disk")
			h.was[1] = nil
			h.check("a whole copy above the damage")
		})
	}
}

func TestFileWithoutSumsMergesInBothDirections(t *testing.T) {
	for _, changed := range []int{1, 3} { // the smaller file is copied into the larger
		h := &history{t: t, dir: t.TempDir(), disk: slices.Concat(bytes.Repeat([]byte{1}, 2*Size), make([]byte, 2*Size))}
		old := binary.BigEndian.AppendUint64(slices.Concat(h.disk, []byte{0b11}, []byte("fogblks1")), 4*Size)
		if err := h.write("old", old).Close(); err != nil {
			t.Fatal(err)
		}
		h.files, h.was = []string{h.path("old")}, [][]byte{slices.Clone(h.disk)}
		copy(h.disk[Size:], bytes.Repeat([]byte{2}, changed*Size))
		h.keep("the whole disk")
		h.check("before the merge")
		if err := Merge(h.files[1], h.files[0]); err != nil {
			t.Fatal(err)
		}
		h.files[0] = ""
		h.check("after the merge")
	}
}
