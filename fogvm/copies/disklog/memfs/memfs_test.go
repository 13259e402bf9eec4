package memfs

import (
	"bytes"
	"errors"
	"syscall"
	"testing"

	"github.com/formthefog/formation/fogvm/copies/disklog"
)

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// overwritten returns a file system whose file has two synced sectors of a, and unsynced ones of b.
func overwritten(t *testing.T, seed uint64) (*FS, disklog.File) {
	m := New(seed)
	check(t, disklog.WriteFile(m, "/file", bytes.Repeat([]byte("a"), 2*sectorSize)))
	f, err := m.Open("/file", false)
	check(t, err)
	_, err = f.WriteAt(bytes.Repeat([]byte("b"), 2*sectorSize), 0)
	check(t, err)
	return m, f
}

func sectors(m *FS, path string) string {
	data, err := disklog.ReadFile(m, path)
	if err != nil {
		return ""
	}
	return string([]byte{data[0], data[sectorSize]})
}

func TestPowerCutKeepsAnyUnsyncedSectorsAndNames(t *testing.T) {
	seen := map[string]bool{}
	for seed := range uint64(200) {
		m, _ := overwritten(t, seed)
		check(t, m.Rename("/file", "/new"))
		m.PowerCut()
		seen[sectors(m, "/file")+"/"+sectors(m, "/new")] = true
	}
	for _, content := range []string{"aa", "ab", "ba", "bb"} {
		if !seen[content+"/"] || !seen["/"+content] || len(seen) != 8 {
			t.Fatalf("power cuts left %v", seen)
		}
	}
}

func TestKillKeepsTheCacheAndEndsFilesAndLocks(t *testing.T) {
	m, f := overwritten(t, 1)
	process := m.Process()
	_, err := process.Lock("/lock")
	if _, second := m.Lock("/lock"); err != nil || !errors.Is(second, disklog.ErrBusy) {
		t.Fatalf("two locks returned %v and %v", err, second)
	}
	m.Kill()
	if _, err := m.Lock("/lock"); err != nil || f.Sync() == nil || process.Remove("/file") == nil || sectors(m, "/file") != "bb" {
		t.Errorf("after the kill, the lock returns %v, and the file has %q", err, sectors(m, "/file"))
	}
}

func TestFailedSyncLosesWritesThatTheCacheStillShows(t *testing.T) {
	m, f := overwritten(t, 1)
	m.SetHook(func(Op) error { return syscall.EIO })
	failed := f.Sync()
	m.SetHook(nil)
	check(t, f.Sync())
	cached := sectors(m, "/file")
	check(t, f.DropCache(0, 0))
	if failed == nil || cached != "bb" || sectors(m, "/file") != "aa" {
		t.Errorf("the sync returned %v; the cache had %q, and the disk %q", failed, cached, sectors(m, "/file"))
	}
}

func TestFullDiskTakesWhatFits(t *testing.T) {
	m, f := overwritten(t, 1)
	m.SetCapacity(2 * pageSize)
	if n, err := f.WriteAt(make([]byte, 3*pageSize), 0); n != 2*pageSize || !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("the write returned %d, %v", n, err)
	}
	check(t, f.Punch(0, pageSize))
	if m.Used() != pageSize {
		t.Errorf("%d bytes are used after a hole was punched", m.Used())
	}
}
