package reach

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/domain"
)

func FuzzFormerDomains(f *testing.F) {
	f.Add("a.test file\na.test hsts file former=2.7\nb.test former=3.\n former=2\na.test absent former=2.7")
	f.Fuzz(func(t *testing.T, text string) {
		s := appspec.Spec{Domains: strings.Split(text, "\n")}
		s.Fallback = appspec.Fallback{From: 2, For: s.ReleaseID()}
		for _, entry := range PreviousDomains(&s) {
			if isFormer(entry) || !slices.Contains(s.Domains, entry) && !strings.Contains(text, entry+formerOption) {
				t.Errorf("the owner has not signed %q", entry)
			}
		}
		for _, entry := range s.Domains {
			if _, counts := domain.Parse(entry); counts && isFormer(entry) {
				t.Errorf("a reader without former domains would serve %q", entry)
			}
		}
	})
}
