package web

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
)

// npm run check compares the same files with their packages.
func TestEveryLibraryIsPinnedWithItsHashesAndLicence(t *testing.T) {
	var libraries []struct {
		Name   string
		SHA256 map[string]string
	}
	text, err := os.ReadFile("libraries.json")
	if err == nil {
		err = json.Unmarshal(text, &libraries)
	}
	if err != nil {
		t.Fatal(err)
	}
	pinned := map[string]string{}
	for _, l := range libraries {
		maps.Copy(pinned, l.SHA256)
		if !slices.ContainsFunc(slices.Collect(maps.Keys(l.SHA256)), func(name string) bool { return strings.Contains(name, "LICENSE") }) {
			t.Errorf("%s has no licence", l.Name)
		}
	}
	files, err := Load()
	if err != nil {
		t.Fatal(err)
	}
	embedded := map[string]string{}
	for path, f := range files.byPath {
		if name, ok := strings.CutPrefix(path, "/lib/"); ok {
			embedded[name] = fmt.Sprintf("%x", sha256.Sum256(f.plain))
		}
	}
	if len(embedded) == 0 || !maps.Equal(embedded, pinned) {
		t.Errorf("embedded: %v\npinned: %v\nto copy them again: npm run generate", embedded, pinned)
	}
}
