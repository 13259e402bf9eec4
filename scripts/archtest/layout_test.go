package archtest

import (
	"slices"
	"strings"
	"testing"
)

func TestProgramsLinkNoCodeOfAnotherPlace(t *testing.T) {
	foreign := map[string][]string{
		"cmd/form":                    {"fogvm/vmhost", "fogvm/guest"},
		"cmd/formd":                   {"cmd/internal/owner/...", "fogvm/build/...", "fogvm/guest"},
		"cmd/form-guest":              {"cmd/internal/..."},
		"cmd/form-guest-confidential": {"cmd/internal/..."},
	}
	for _, p := range ours(t) {
		for _, pattern := range foreign[strings.TrimPrefix(p.ImportPath, module)] {
			if at := slices.IndexFunc(p.Deps, func(d string) bool { return matches(module+pattern, d) }); at >= 0 {
				t.Errorf("%s links %s; move the part that it needs to a room that both may import", p.ImportPath, p.Deps[at])
			}
		}
	}
}
