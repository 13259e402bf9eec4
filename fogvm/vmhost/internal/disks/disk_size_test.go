package disks

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestADiskThatHasLostItsEndIsRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), DiskFile)
	if err := errors.Join(CheckSize(path), RecordSize(path), MakeBlankDisk(t.Context(), path, 1<<20), RecordSize(path), CheckSize(path)); err != nil {
		t.Fatal(err)
	}
	if recordedSize(path) == 0 {
		t.Skip("the file system has no extended attributes")
	}
	if err := os.Truncate(path, 4096); err != nil {
		t.Fatal(err)
	}
	if err := CheckSize(path); err == nil || !strings.HasSuffix(err.Error(), "truncate -s 1048576 "+path) {
		t.Errorf("a cut disk: %v", err)
	}
	if err := errors.Join(os.Truncate(path, 1<<20), CheckSize(path)); err != nil {
		t.Errorf("after the suggested command: %v", err)
	}
	if err := errors.Join(MakeBlankDisk(t.Context(), path+".restored", 4096), os.Rename(path+".restored", path), CheckSize(path)); err != nil {
		t.Errorf("a smaller disk that was restored: %v", err)
	}
}
