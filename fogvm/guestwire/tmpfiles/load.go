package tmpfiles

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// configFolders are in order of precedence, for files of the same name.
var configFolders = []string{"etc/tmpfiles.d", "run/tmpfiles.d", "usr/local/lib/tmpfiles.d", "usr/lib/tmpfiles.d"}

const (
	maxFile  = 1 << 20
	maxItems = 10_000
)

// Load returns the items that the files below root request, parents first, and the errors in those
// files. For each path the first line wins: files count in name order, services last.
func Load(root string, machine Specifiers) (items []Item, bad []error) {
	files := map[string]string{} // name → path
	for _, dir := range configFolders {
		bad = append(bad, findFiles(filepath.Join(root, dir), ".conf", files)...)
	}
	seen := map[string]bool{}
	add := func(all []Item) {
		for _, item := range all {
			if !seen[item.Path] && len(items) < maxItems {
				seen[item.Path] = true
				items = append(items, item)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		text, err := readFile(files[name])
		if err != nil {
			bad = append(bad, err)
			continue
		}
		all, wrong := Parse(name, text, machine)
		bad = append(bad, wrong...)
		add(all)
	}
	all, wrong := loadUnits(root, machine)
	bad = append(bad, wrong...)
	add(all)
	slices.SortStableFunc(items, func(a, b Item) int {
		return cmp.Compare(strings.Count(a.Path, "/"), strings.Count(b.Path, "/"))
	})
	return items, bad
}

// findFiles adds the files of dir with the given suffix, unless files already has their name.
func findFiles(dir, ending string, files map[string]string) (bad []error) {
	list, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		bad = append(bad, err)
	}
	for _, e := range list {
		if _, ok := files[e.Name()]; !ok && strings.HasSuffix(e.Name(), ending) {
			files[e.Name()] = filepath.Join(dir, e.Name())
		}
	}
	return bad
}

// readFile reads a regular file. A link to /dev/null, which masks a package's file, reads as empty.
func readFile(name string) (string, error) {
	st, err := os.Stat(name)
	if err != nil {
		return "", err
	}
	if null, err := os.Stat(os.DevNull); err == nil && os.SameFile(st, null) {
		return "", nil
	}
	if !st.Mode().IsRegular() {
		return "", fmt.Errorf("%s is not a regular file", name)
	}
	if st.Size() == 0 { // includes kernel files, which may be endless
		return "", nil
	}
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	text, err := io.ReadAll(io.LimitReader(f, maxFile+1))
	if err := errors.Join(err, f.Close()); err != nil {
		return "", err
	}
	if len(text) > maxFile {
		return "", fmt.Errorf("%s is larger than %d MiB", name, maxFile>>20)
	}
	return string(text), nil
}
