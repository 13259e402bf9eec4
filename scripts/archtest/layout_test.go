package archtest

import (
	"slices"
	"strings"
	"testing"
)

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
