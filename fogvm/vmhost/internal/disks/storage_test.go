package disks

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestEachFileCountsOnceForItsReplicaAndItsPurpose(t *testing.T) {
	dir := t.TempDir()
	const unit = 64 << 10
	data := func(units int) string {
		b := make([]byte, units*unit)
		rand.Read(b) // a file system may compress
		return string(b)
	}
	for path, content := range map[string]string{
		"a-0/vm.json": `{"vm": {"owner_key": "ann"}}`, "a-0/disk.raw": data(1), "a-0.next/disk.raw": data(2),
		".volumes/a-0/volumes.json": `{"name": "web"}`, ".volumes/a-0/disk.raw": data(4), ".volumes/a-0/" + checkpointsDir + "/c/disk.raw": data(8),
		".aside/a-0+old/disk.raw": data(16), ".copies/a-0/copy.json": "{}",
		".volumes/b-1/volumes.json": `{"owner": "bob"}`, ".volumes/b-1/standby": "{}", ".volumes/b-1/disk.raw": data(1), ".copies/b-1/root.raw": data(2),
		".volumes/c-0/volumes.json": `{"owner": "cy", "deleted": "2026-01-01T00:00:00Z"}`, ".volumes/c-0/disk.raw": data(1),
		".aside/.gone-1/disk.raw": data(1),
	} {
		must(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, path)), 0o700))
		must(t, os.WriteFile(filepath.Join(dir, path), []byte(content), 0o600))
	}
	must(t, os.Truncate(filepath.Join(dir, "a-0/disk.raw"), 100*unit))
	must(t, os.Link(filepath.Join(dir, "a-0/disk.raw"), filepath.Join(dir, ".copies/a-0/root.raw")))
	got, err := MeasureStorage(dir)
	for i, s := range got { // without the blocks of the file system's own records
		got[i] = Storage{s.VM, s.Owner, s.Name, s.InUse / unit, s.Reserved / unit, s.Standby / unit, s.Retained / unit}
	}
	want := []Storage{{VM: "a-0", Owner: "ann", Name: "web", InUse: 7, Reserved: 106, Retained: 24}, {VM: "b-1", Owner: "bob", Standby: 3}, {VM: "c-0", Owner: "cy", Retained: 1}}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("the storage is %+v (%v)", got, err)
	}
}
