//go:build e2e

package e2e

import (
	"bytes"
	"encoding/base32"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// markers has the bytes that must stay private, by what they stand for.
type markers map[string][]byte

// encodingsOf returns what text contains that has value anywhere inside it, in each encoding that Formation uses.
func encodingsOf(value []byte) [][]byte {
	all := [][]byte{value, []byte(hex.EncodeToString(value))}
	lower32 := base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567")
	for _, e := range []struct {
		encode func([]byte) string
		group  int // the bytes that are encoded together
	}{{base64.StdEncoding.EncodeToString, 3}, {base64.URLEncoding.EncodeToString, 3}, {lower32.EncodeToString, 5}} {
		for skip := range e.group {
			rest := value[skip:]
			all = append(all, []byte(e.encode(rest[:len(rest)/e.group*e.group])))
		}
	}
	return all
}

// findIn returns the names of the markers in data. In small data, it also finds those that are encoded twice, as in a
// statement in JSON.
func (m markers) findIn(data []byte) (found []string) {
	for _, name := range slices.Sorted(maps.Keys(m)) {
		needles := encodingsOf(m[name])
		if len(data) < 1<<20 {
			for _, once := range needles[1:] {
				needles = append(needles, encodingsOf(once)[1:]...)
			}
		}
		if slices.ContainsFunc(needles, func(needle []byte) bool { return bytes.Contains(data, needle) }) {
			found = append(found, name)
		}
	}
	return found
}

// findBelow returns the markers in a folder's files and in their names, by file.
func (m markers) findBelow(t *testing.T, dir string) map[string][]string {
	found := map[string][]string{}
	must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		var data []byte
		if err == nil && e.Type().IsRegular() {
			data, err = os.ReadFile(path)
		}
		if names := m.findIn(append(data, path...)); len(names) > 0 {
			found[strings.TrimPrefix(path, dir)] = names
		}
		if errors.Is(err, fs.ErrNotExist) { // the node runs
			return nil
		}
		return err
	}))
	return found
}

func TestE2EMarkersAreFoundInEachEncoding(t *testing.T) {
	m := markers{"a value": []byte("0123456789abcdefghijklmnopqrstuv")}
	encoders := []func([]byte) string{hex.EncodeToString, base64.StdEncoding.EncodeToString, base64.RawURLEncoding.EncodeToString,
		func(b []byte) string { return strings.ToLower(base32.StdEncoding.EncodeToString(b)) }}
	for offset := range 5 {
		around := func(b []byte) []byte { return slices.Concat(bytes.Repeat([]byte{0xff}, offset), b, []byte("?")) }
		for _, inner := range encoders {
			for _, outer := range encoders {
				if text := outer(around([]byte(inner(around(m["a value"]))))); len(m.findIn([]byte(text))) != 1 {
					t.Errorf("the marker is not found in %s", text)
				}
			}
		}
	}
	if found := m.findIn([]byte("0123456789abcdef")); found != nil {
		t.Errorf("half of the marker counts as %v", found)
	}
}
