package owndomain

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/domain"
)

func rules(texts ...string) []domain.Rule { return domain.Rules(texts) }

var other = appspec.Spec{ID: "other", Name: "blog", Domains: []string{"blog.test file", "back.test redirect=new.test"}}

func TestEdits(t *testing.T) {
	has := []string{"command.test hsts", "file.test file"}
	for name, c := range map[string]struct {
		Edit
		want []string
	}{
		"a ship of an image or a rollback":        {Edit{}, has},
		"--domain again":                          {Edit{Ensure: rules("command.test")}, has},
		"form domain add again":                   {Edit{Set: rules("command.test")}, []string{"command.test", has[1]}},
		"a file that has changed":                 {Edit{HasFile: true, File: rules("new.test/a")}, []string{has[0], "new.test/a file"}},
		"a file with another instance's domain":   {Edit{HasFile: true, File: rules("blog.test")}, has[:1]},
		"a domain moves within a compose project": {Edit{HasFile: true, File: rules("blog.test"), Rewritten: []string{"other"}}, []string{has[0], "blog.test file"}},
		"a restore": {ForRestore(t.Context(), []string{"blog.test", "saved.test file"}, "web", "web"), append(has[:2:2], "saved.test file")},
		"a clone":   {ForRestore(t.Context(), []string{"saved.test"}, "source", "web"), has},
		"a removal": {Edit{Remove: []string{"command.test"}}, has[1:]},
	} {
		spec := appspec.Spec{ID: "i", Name: "web", Expose: []string{"80/tcp"}, Domains: has}
		if got, err := c.Apply(t.Context(), spec, []appspec.Spec{spec, other}); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, %v; want %q", name, got, err, c.want)
		}
	}
}

func TestRefusals(t *testing.T) {
	plain := appspec.Spec{Name: "web", Expose: []string{"80/tcp public"}}
	confidential, full := plain, plain
	confidential.Grant = &appspec.Grant{}
	for n := range domain.MaxRules {
		full.Domains = append(full.Domains, fmt.Sprintf("h%d.test", n))
	}
	for _, c := range []struct {
		spec       appspec.Spec
		rule, want string
	}{
		{plain, "blog.test", "belongs to your instance blog"},
		{plain, "new.test redirect=back.test", "redirects back"},
		{appspec.Spec{Expose: []string{"81/tcp", "82/tcp"}}, "new.test", "several and no usual one"},
		{full, "new.test", "the limits are"},
		{confidential, "new.test/api", "cannot have a path"},
		{confidential, "new.test hsts", "cannot have HSTS"},
	} {
		if _, err := (Edit{Set: rules(c.rule)}).Apply(t.Context(), c.spec, []appspec.Spec{other}); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.rule, err, c.want)
		}
	}
}

func TestAMoveKeepsTheOptionsThatAreNotNamed(t *testing.T) {
	for _, c := range []struct{ old, given, named, want string }{
		{"a.test port=9000 hsts allow-http file", "a.test", "", "a.test port=9000 hsts allow-http"},
		{"a.test redirect=b.test", "a.test hsts", "hsts", "a.test redirect=b.test hsts"},
		{"a.test redirect=b.test hsts", "a.test port=81", "port", "a.test port=81 hsts"},
		{"a.test port=81 hsts", "a.test redirect=b.test", "redirect hsts", "a.test redirect=b.test"},
	} {
		isNamed := func(option string) bool { return slices.Contains(strings.Fields(c.named), option) }
		if got := KeepOptions(rules(c.given)[0], rules(c.old)[0], isNamed); got.String() != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

// listenTo applies an edit, and returns its notes and warnings.
func listenTo(t *testing.T, e Edit, spec appspec.Spec) (said string) {
	t.Helper()
	if _, err := e.Apply(progress.WithObserver(t.Context(), func(e progress.Event) { said += e.Text }), spec, nil); err != nil {
		t.Fatal(err)
	}
	return said
}

func TestAReplacementNamesTheOptionsThatItDrops(t *testing.T) {
	spec := appspec.Spec{Name: "web", Expose: []string{"80/tcp"}, Domains: []string{"a.test port=81 hsts file"}}
	for rule, want := range map[string]string{
		"a.test":              "a.test loses these options: port=81 hsts",
		"a.test port=82":      "a.test loses these options: hsts",
		"a.test port=82 hsts": "",
	} {
		if said := listenTo(t, Edit{Set: rules(rule)}, spec); said != want {
			t.Errorf("%s: got %q, want %q", rule, said, want)
		}
	}
}
