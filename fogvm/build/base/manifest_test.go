package base

import (
	"crypto/ed25519"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

// One process assembles a base and another stores it. An unfinished folder is refused.
func TestBuildFrom(t *testing.T) {
	dir := t.TempDir()
	a := &Artefacts{
		Kernel: filepath.Join(dir, "vmlinuz"), Initrd: filepath.Join(dir, "i"), Modules: filepath.Join(dir, "m"), Rootfs: filepath.Join(dir, "r"),
		KernelVersion: "6.1", Packages: []string{"a 1 amd64"}, Provenance: "here",
	}
	for _, f := range []string{a.Kernel, a.Initrd, a.Modules, a.Rootfs} {
		must(t, os.WriteFile(f, []byte(f), 0o600))
	}
	into := &fakeStore{}
	o := Options{Store: into, Key: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))}
	if _, _, err := BuildFrom(t.Context(), o, dir); err == nil || !strings.Contains(err.Error(), "does not contain a complete base") {
		t.Errorf("unfinished folder: got %v, want an error about an incomplete base", err)
	}
	if err := a.Save(dir); err != nil {
		t.Fatal(err)
	}
	if _, _, err := BuildFrom(t.Context(), o, dir); err != nil {
		t.Fatal(err)
	}
	b := into.base
	if len(into.kinds) != 4 || b.Name != DefaultName || b.KernelVersion != "6.1" || b.Provenance != "here" || !reflect.DeepEqual(b.Packages, a.Packages) {
		t.Errorf("stored %v: %+v", into.kinds, b)
	}
}
