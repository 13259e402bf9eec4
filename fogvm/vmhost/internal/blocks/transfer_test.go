package blocks

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func received(t testing.TB, data []byte, most int64, room uint64) ([]byte, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "received")
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := Receive(t.Context(), f, bytes.NewReader(data), most, room); err != nil {
		return nil, err
	}
	return os.ReadFile(path)
}

// A disk arrives unchanged, from a raw file or from a stack.
func TestSendAndReceive(t *testing.T) {
	h := &history{t: t, dir: t.TempDir(), disk: make([]byte, 9*Size+77)}
	copy(h.disk[2*Size:], "two")
	copy(h.disk[9*Size:], "end")
	h.keep("the whole disk")
	copy(h.disk[5*Size:], "five")
	clear(h.disk[2*Size:][:Size])
	h.keep("an image of all")
	whole := h.write("whole", h.disk)
	if err := whole.Close(); err != nil {
		t.Fatal(err)
	}
	disk, err := OpenDisk(whole.Name())
	if err != nil {
		t.Fatal(err)
	}
	for what, from := range map[string]Source{"a disk": disk, "steps": h.stack(2)} {
		var b bytes.Buffer
		var size int64
		if err := Send(t.Context(), &b, from, func(n int64) error { size = n; return nil }); err != nil {
			t.Fatal(err)
		}
		if size != int64(b.Len()) {
			t.Errorf("%s: Send wrote %d bytes but announced %d", what, b.Len(), size)
		}
		if got, err := received(t, b.Bytes(), 1<<20, 1<<20); err != nil || !bytes.Equal(got, h.disk) {
			t.Errorf("%s: it differs: %v", what, err)
		}
		const record = numberSize + Size
		swapped := slices.Concat(b.Bytes()[:headSize], b.Bytes()[headSize+record:][:record], b.Bytes()[headSize:])
		for _, c := range []struct {
			what string
			data []byte
			most int64
			room uint64
			says string
		}{
			{"cut off", b.Bytes()[:b.Len()-1], 1 << 20, 1 << 20, "cut off"},
			{"larger than the disk", b.Bytes(), 9 * Size, 1 << 20, "a disk of"},
			{"not enough free space", b.Bytes(), 1 << 20, Size, "to spare"},
			{"blocks out of order", swapped, 1 << 20, 1 << 20, "out of order"},
		} {
			if _, err := received(t, c.data, c.most, c.room); err == nil || !strings.Contains(err.Error(), c.says) {
				t.Errorf("%s, %s: %v", what, c.what, err)
			}
		}
		if err := from.Close(); err != nil {
			t.Error(err)
		}
	}
}

// An owner may send any bytes, but no disk exceeds its limit.
func FuzzReceive(f *testing.F) {
	head := []byte(transferMagic + "\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x00\x00\x01")
	f.Add(head)
	f.Add(slices.Concat(head, make([]byte, numberSize+Size)))
	f.Fuzz(func(t *testing.T, data []byte) {
		if got, err := received(t, data, 1<<20, 1<<20); err == nil && len(got) > 1<<20 {
			t.Fatalf("a disk of %d bytes was accepted, above the limit", len(got))
		}
	})
}
