package scenario

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/golden"
)

// docs/reference/scenarios.md lists every verb with its description from Verbs.
func TestVerbsAreDocumented(t *testing.T) {
	var b strings.Builder
	b.WriteString("| Verb | Effect | Fields (required ones in bold) |\n|---|---|---|\n")
	for _, v := range Verbs {
		var takes []string
		for _, f := range v.takes {
			name := "`" + f + "`"
			if slices.Contains(v.needs, f) {
				name = "**" + name + "**"
			}
			if f == "kind" {
				name += " (" + strings.Join(v.kinds, ", ") + ")"
			}
			takes = append(takes, name)
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s |\n", v.Name, v.About, strings.Join(takes, ", "))
	}
	const file = "../../docs/reference/scenarios.md"
	raw, err := os.ReadFile(file)
	must(t, err)
	head, rest, ok := strings.Cut(string(raw), "TestVerbsAreDocumented -->\n")
	_, tail, end := strings.Cut(rest, "<!-- end of verbs -->")
	if !ok || !end {
		t.Fatal("the page lacks the markers around the table of verbs")
	}
	golden.Check(t, file, head+"TestVerbsAreDocumented -->\n"+b.String()+"<!-- end of verbs -->"+tail)
}
