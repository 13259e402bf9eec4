package launch

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/u-root/u-root/pkg/cpio"
)

func TestInitramfs(t *testing.T) {
	dir := t.TempDir()
	binary, modules := filepath.Join(dir, "form-guest"), filepath.Join(dir, "modules.cpio")
	write := func(path, content string) {
		must(t, os.WriteFile(path, []byte(content), 0o600))
	}
	write(binary, "ELF one")
	write(modules, "MODULES")
	cache := filepath.Join(dir, "cache")
	first, err := EnsureInitramfs(cache, binary, modules)
	if err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(first)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.HasSuffix(data, []byte("MODULES")) {
		t.Error("the initramfs does not end with the base's modules archive")
	}
	records, err := cpio.ReadAllRecords(cpio.Newc.Reader(bytes.NewReader(data)))
	if err != nil {
		t.Fatal(err)
	}
	archive := cpio.ArchiveFromRecords(records)
	init, ok := archive.Get("init")
	if !ok || init.Mode&0o7777 != 0o755 {
		t.Fatalf("no executable init: %v", records)
	}
	content, err := io.ReadAll(io.NewSectionReader(init, 0, int64(init.FileSize)))
	if err != nil || string(content) != "ELF one" {
		t.Errorf("init is %q, %v", content, err)
	}
	if _, ok := archive.Get("dev/console"); !ok {
		t.Error("no console")
	}

	var again bytes.Buffer
	if err := writeInitramfs(&again, binary, modules); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(again.Bytes(), data) {
		t.Error("two archives built from the same inputs differ")
	}
	if cached, err := EnsureInitramfs(cache, binary, modules); err != nil || cached != first {
		t.Errorf("not cached: %s, %v", cached, err)
	}
	write(binary, "ELF two")
	second, err := EnsureInitramfs(cache, binary, modules)
	if err != nil || second == first {
		t.Fatalf("a changed binary did not produce a new initramfs: %v", err)
	}
	if err := CleanCache(cache, map[string]bool{second: true}); err != nil {
		t.Fatal(err)
	}
	left, err := filepath.Glob(filepath.Join(cache, "*"))
	if err != nil || len(left) != 1 || left[0] != second {
		t.Errorf("after cleaning: %v, %v", left, err)
	}
}
