package archtest

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// methodStart matches the start of a method in a formatted file.
var methodStart = regexp.MustCompile(`(?m)^func \((?:\w+ )?\*?(\w+)`)

func TestPackagesAndTypesStaySmall(t *testing.T) {
	const maxFiles, maxMethods = 70, 150
	for _, p := range ours(t) {
		if p.ImportPath == module+"cmd/form" { // it has a file and a method for each command
			continue
		}
		files, err := filepath.Glob(filepath.Join(p.Dir, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		files = slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") })
		if len(files) > maxFiles {
			t.Errorf("%s has %d source files, and may have %d; move a subject into its own package", p.ImportPath, len(files), maxFiles)
		}
		methods := map[string]int{}
		for _, name := range files {
			text, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range methodStart.FindAllSubmatch(text, -1) {
				methods[string(m[1])]++
			}
		}
		for name, n := range methods {
			if n > maxMethods {
				t.Errorf("%s.%s has %d methods, and may have %d; give a subject its own type", p.ImportPath, name, n, maxMethods)
			}
		}
	}
}

func TestProgramsLinkNoCodeOfAnotherPlace(t *testing.T) {
	foreign := map[string][]string{
		"cmd/form":                    {"fogvm", "fogvm/guest"},
		"cmd/formd":                   {"internal/owner/...", "internal/packing/...", "fogvm/guest"},
		"cmd/form-guest":              {"internal/owner/...", "internal/node/..."},
		"cmd/form-guest-confidential": {"internal/owner/...", "internal/node/..."},
	}
	for _, p := range ours(t) {
		for _, pattern := range foreign[strings.TrimPrefix(p.ImportPath, module)] {
			if at := slices.IndexFunc(p.Deps, func(d string) bool { return matches(module+pattern, d) }); at >= 0 {
				t.Errorf("%s links %s; move the part that it needs to internal/protocol", p.ImportPath, p.Deps[at])
			}
		}
	}
}
