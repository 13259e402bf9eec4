package disks

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/formthefog/formation/internal/durable"
)

func TestFilesAreSyncedBeforeAndAfterRename(t *testing.T) {
	ext4 := func(data []byte) bool {
		return len(data) == testDiskBytes && bytes.Equal(data[0x438:0x43a], []byte{0x53, 0xef})
	}
	for _, c := range []struct {
		name  string
		make  func(path string) error
		whole func(data []byte) bool
	}{
		{DefinitionFile, func(path string) error { return durable.SaveJSON(path, "content") },
			func(data []byte) bool { return string(data) == `"content"` }},
		{DiskFile, func(path string) error { return MakeDisk(t.Context(), path, testDiskBytes) }, ext4},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), c.name)
			var synced []string
			durable.SyncFile = func(f *os.File) error {
				_, err := os.Stat(path)
				if info, statErr := f.Stat(); statErr != nil {
					t.Fatal(statErr)
				} else if info.IsDir() {
					if f.Name() != filepath.Dir(path) || err != nil {
						t.Errorf("folder %s was synced, want the file's folder after the rename; stat of the final name: %v", f.Name(), err)
					}
					synced = append(synced, "folder")
					return f.Sync()
				}
				data, readErr := os.ReadFile(f.Name())
				if readErr != nil || !c.whole(data) || !os.IsNotExist(err) {
					t.Errorf("the file was synced incomplete or after the rename: %d bytes, %v; stat of the final name: %v", len(data), readErr, err)
				}
				synced = append(synced, "file")
				return f.Sync()
			}
			defer func() { durable.SyncFile = (*os.File).Sync }()
			if err := c.make(path); err != nil {
				t.Fatal(err)
			}
			if !slices.Equal(synced, []string{"file", "folder"}) {
				t.Errorf("synced %v", synced)
			}
			if left, err := os.ReadDir(filepath.Dir(path)); err != nil || len(left) != 1 {
				t.Errorf("left %v, %v", left, err)
			}
		})
	}
}

func TestFailedSyncLeavesNoFile(t *testing.T) {
	durable.SyncFile = func(*os.File) error { return os.ErrDeadlineExceeded }
	defer func() { durable.SyncFile = (*os.File).Sync }()
	dir := t.TempDir()
	if durable.SaveJSON(filepath.Join(dir, DefinitionFile), 1) == nil || MakeDisk(t.Context(), filepath.Join(dir, DiskFile), testDiskBytes) == nil {
		t.Error("a failed fsync was not reported as an error")
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("left %v, %v", left, err)
	}
}

// TestDiskIsExactAndReproducible needs mkfs.ext4, as the QEMU driver does.
func TestDiskIsExactAndReproducible(t *testing.T) {
	dir := t.TempDir()
	var disks [2][]byte
	for i := range disks {
		path := filepath.Join(dir, "disk", string(rune('a'+i)))
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		if err := MakeDisk(t.Context(), path, 64<<20); err != nil {
			t.Fatal(err)
		}
		data, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		disks[i] = data
	}
	if len(disks[0]) != 64<<20 || !bytes.Equal(disks[0], disks[1]) {
		t.Errorf("sizes %d, %d; equal %v", len(disks[0]), len(disks[1]), bytes.Equal(disks[0], disks[1]))
	}
	// An existing disk keeps its content, regardless of the requested size.
	for _, c := range []struct{ wish, size int }{{128 << 20, 128 << 20}, {64 << 20, 128 << 20}} {
		err := MakeDisk(t.Context(), filepath.Join(dir, "disk", "a"), uint64(c.wish))
		data, readErr := os.ReadFile(filepath.Join(dir, "disk", "a"))
		if err := errors.Join(err, readErr); err != nil || len(data) != c.size || !bytes.Equal(data[:64<<20], disks[1]) {
			t.Errorf("requesting %d bytes left a disk of %d bytes with the wrong size or content: %v", c.wish, len(data), err)
		}
	}
}
