package blocks

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// history is a disk that changes, and a file of what changed at each step.
type history struct {
	t     *testing.T
	dir   string
	disk  []byte
	was   [][]byte // the disk at each step; nil: the step was deleted
	files []string // of each step
}

func (h *history) path(name string) string { return filepath.Join(h.dir, name) }

// below returns the files from a step down to the first.
func (h *history) below(step int) []string {
	paths := slices.Clone(h.files[:step])
	slices.Reverse(paths)
	return slices.DeleteFunc(paths, func(p string) bool { return p == "" })
}

func (h *history) stack(step int) Stack {
	h.t.Helper()
	s, err := OpenStack(h.below(step))
	if err != nil {
		h.t.Fatal(err)
	}
	return s
}

func (h *history) write(name string, data []byte) *os.File {
	h.t.Helper()
	f, err := os.Create(h.path(name))
	if err == nil {
		err = f.Truncate(int64(len(data)))
	}
	for at := 0; at < len(data) && err == nil; at += Size { // holes where there are zeros
		if part := data[at:min(at+Size, len(data))]; !bytes.Equal(part, make([]byte, len(part))) {
			_, err = f.WriteAt(part, int64(at))
		}
	}
	if err != nil {
		h.t.Fatal(err)
	}
	return f
}

// keep makes a file of the current disk, by the method that how names.
func (h *history) keep(how string) {
	h.t.Helper()
	step := len(h.files)
	path := h.path(fmt.Sprint("step-", step))
	below := h.stack(step)
	var err error
	switch how {
	case "the whole disk":
		f := h.write("disk", h.disk)
		err = errors.Join(CreateFromDisk(h.t.Context(), path, f, below), f.Close())
	case "an image of all":
		f := h.write("image", imageOf(h.disk, func(int64) bool { return true }))
		err = errors.Join(CreateFromImage(h.t.Context(), path, f, int64(len(h.disk)), true, below), f.Close())
	case "an image of the changes":
		before := make([]byte, len(h.disk))
		if step > 0 {
			copy(before, h.was[step-1])
		}
		f := h.write("image", imageOf(h.disk, func(i int64) bool {
			from, to := i*Size, min((i+1)*Size, int64(len(h.disk)))
			return !bytes.Equal(h.disk[from:to], before[from:to])
		}))
		err = errors.Join(CreateFromImage(h.t.Context(), path, f, int64(len(h.disk)), false, below), f.Close())
	}
	if err = errors.Join(err, below.Close()); err != nil {
		h.t.Fatalf("step %d, %s: %v", step, how, err)
	}
	h.files, h.was = append(h.files, path), append(h.was, slices.Clone(h.disk))
}

// check compares the disk of each step that has a file.
func (h *history) check(what string) {
	h.t.Helper()
	for step := range h.files {
		if h.files[step] == "" || h.was[step] == nil {
			continue
		}
		s := h.stack(step + 1)
		out, err := os.Create(h.path("out"))
		if err == nil {
			err = errors.Join(s.Verify(), s.Write(out))
		}
		if err = errors.Join(err, s.Close(), out.Close()); err != nil {
			h.t.Fatalf("%s: step %d: %v", what, step, err)
		}
		got, err := os.ReadFile(h.path("out"))
		if err != nil || !bytes.Equal(got, h.was[step]) {
			h.t.Fatalf("%s: the disk rebuilt for step %d differs from the original: %v", what, step, err)
		}
	}
}

// imageOf writes an image as QEMU does, of the clusters that has names.
func imageOf(disk []byte, has func(i int64) bool) []byte {
	size := int64(len(disk))
	tables := (blockCount(size) + perTable - 1) / perTable
	out := make([]byte, (2+tables)*Size)
	put := binary.BigEndian.PutUint64
	copy(out, []byte{'Q', 'F', 'I', 0xfb, 0, 0, 0, 3})
	binary.BigEndian.PutUint32(out[20:], clusterBits)
	put(out[24:], uint64(size))
	binary.BigEndian.PutUint32(out[36:], uint32(tables))
	put(out[40:], Size)
	for i := range tables {
		put(out[Size+i*8:], uint64((2+i)*Size)|1<<63)
	}
	for i := range blockCount(size) {
		if !has(i) {
			continue
		}
		entry, part := 2*Size+i*8, disk[i*Size:min((i+1)*Size, size)]
		if bytes.Equal(part, make([]byte, len(part))) {
			put(out[entry:], 1)
			continue
		}
		put(out[entry:], uint64(len(out))|1<<63)
		out = append(out, part...)
		out = append(out, make([]byte, Size-len(part))...)
	}
	return out
}

// Each step's files reproduce a changing, growing disk, with every import method and after merges.
func TestDisksOfEarlierSteps(t *testing.T) {
	testtier.NeedSlow(t)
	hows := []string{"the whole disk", "an image of all", "an image of the changes"}
	for seed := range uint64(6) {
		r := rand.New(rand.NewPCG(seed, 1))
		h := &history{t: t, dir: t.TempDir(), disk: make([]byte, 20*Size+5000)}
		for step := range 6 {
			if step == 3 { // it ends within a block, and grows
				h.disk = append(h.disk, make([]byte, 4*Size)...)
			}
			for range r.IntN(8) {
				part := h.disk[r.IntN(len(h.disk)):]
				part = part[:min(len(part), r.IntN(3*Size))]
				clear(part)
				if r.IntN(3) > 0 {
					for i := range part {
						part[i] = byte(r.Uint32())
					}
				}
			}
			h.keep(hows[r.IntN(len(hows))])
		}
		h.check("at first")
		for _, drop := range r.Perm(5) {
			above := drop + 1
			for h.files[above] == "" {
				above++
			}
			if err := Merge(h.files[above], h.files[drop]); err != nil {
				t.Fatal(err)
			}
			if _, err := os.Stat(h.files[drop]); err == nil {
				t.Error("the lower file still exists after the merge")
			}
			h.files[drop] = ""
			h.check(fmt.Sprintf("seed %d, without step %d", seed, drop))
		}
	}
}

// A small change needs little space, and a merge survives an interruption.
func TestSmallChangesAndBrokenMerges(t *testing.T) {
	h := &history{t: t, dir: t.TempDir(), disk: bytes.Repeat([]byte("data"), 64*Size/4)}
	h.keep("the whole disk")
	copy(h.disk[10*Size:], "changed")
	h.keep("an image of all")
	var st unix.Stat_t
	if err := unix.Stat(h.files[1], &st); err != nil || st.Blocks*512 > 3*Size {
		t.Errorf("a change of 7 bytes uses %d KiB: %v", st.Blocks/2, err)
	}
	// The first step is deleted and a merge has begun, in either direction.
	h.was[0] = nil
	for _, half := range []struct {
		into, from int
		block      int64
	}{{1, 0, 3}, {0, 1, 10}} {
		into, err1 := Open(h.files[half.into])
		from, err2 := Open(h.files[half.from])
		if err := errors.Join(err1, err2); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(into.copyBlock(half.block, from), into.Sync(), into.Close(), from.Close()); err != nil {
			t.Fatal(err)
		}
		h.check("after an interrupted merge")
	}
	if err := Merge(h.files[1], h.files[0]); err != nil {
		t.Fatal(err)
	}
	h.files[0] = ""
	h.check("after the completed merge")
}

func TestOpenRejectsInvalidFiles(t *testing.T) {
	dir := t.TempDir()
	good := filepath.Join(dir, "good")
	b, err := Create(good, 3*Size)
	if err != nil || b.Close() != nil {
		t.Fatal(err)
	}
	if _, err := Create(good, 3*Size); err == nil {
		t.Error("Create succeeded although the file already exists")
	}
	data, err := os.ReadFile(good)
	if err != nil {
		t.Fatal(err)
	}
	for what, text := range map[string][]byte{
		"empty": nil, "cut off": data[:len(data)-1], "too long": append(slices.Clone(data), 0),
		"wrong size": append(slices.Clone(data[:len(data)-8]), 0, 0, 0, 0, 0, 9, 0, 0),
	} {
		path := filepath.Join(dir, "bad")
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(path); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// QEMU is untrusted: its image may contain any offsets, and must not refer to another file.
func FuzzImage(f *testing.F) {
	disk := append(bytes.Repeat([]byte("x"), Size), make([]byte, 2*Size)...)
	good := imageOf(disk, func(int64) bool { return true })
	f.Add(good, int64(len(disk)))
	backing := slices.Clone(good)
	backing[15] = 200
	f.Add(backing, int64(len(disk)))
	f.Fuzz(func(t *testing.T, data []byte, size int64) {
		if size <= 0 || size > 1<<30 {
			return
		}
		m, err := openImage(bytes.NewReader(data), size)
		if err != nil {
			return
		}
		if binary.BigEndian.Uint64(data[8:]) != 0 {
			t.Fatal("an image with a backing file was accepted")
		}
		for _, i := range []int64{0, blockCount(size) / 2, blockCount(size) - 1} {
			if at, there, err := m.findBlock(i); err == nil && at < 0 && at != zeroBlock || err != nil && there {
				t.Fatalf("block %d at %d: %v", i, at, err)
			}
		}
	})
}
