package scenario

import (
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// A scenario means the same however an editor saved it.
func TestScenariosAsPeopleSaveThem(t *testing.T) {
	raw, err := os.ReadFile("../scenarios/byzantine.yaml")
	must(t, err)
	want, err := Parse("x", raw)
	must(t, err)
	text := string(raw)
	for name, variant := range map[string]string{
		"a mark":          "\ufeff" + text,
		"CR LF":           "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n"),
		"CR":              strings.ReplaceAll(text, "\n", "\r"),
		"other blanks":    regexp.MustCompile(`(?m)^(\s*[a-z-]+:) `).ReplaceAllString(text, "$1\u00a0"),
		"numbers as text": regexp.MustCompile(`(?m)^(\s*[a-z-]+: )([0-9.]+|true)$`).ReplaceAllString(text, "$1'$2'"),
		"trailing blanks": strings.ReplaceAll(text, "\n", " \t\n"),
	} {
		got, err := Parse("x", []byte(variant))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

func TestYAMLErrorsAreExplained(t *testing.T) {
	const head = "about: a\n"
	if _, err := Parse("x", nil); err == nil || err.Error() != "scenario x: the file is empty" {
		t.Errorf("an empty file: %v", err)
	}
	for text, want := range map[string]string{
		"Nodes: 12\n":                          `line 2: field Nodes not found; did you mean "nodes"?`,
		"nodes: many\n":                        "line 2: `many` is not a whole number",
		"nodes: 12\nnetwork:\n\tloss: 0.1\n":   "line 4: indented with a tab; YAML allows only spaces",
		"nodes: 12\nworkload:\n  vCPU: 1\n":    `line 4: field vCPU not found; did you mean "vcpu"?`,
		"nodes: 12\ncalm: 'M\xfcnchen'\n":      "scenario x:3:9: not UTF-8: byte 0xfc: save the file as UTF-8 text",
		"nodes: 12\nexpect:\n  settle: long\n": "line 4: `long` is not a time such as 20s",
	} {
		if _, err := Parse("x", []byte(head+text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q:\n got %v\nwant %s", text, err, want)
		}
	}
	s, err := Parse("x", []byte(head+"nodes: 12\ntiers: des\n"))
	if err != nil || !reflect.DeepEqual(s.Tiers, []string{"des"}) {
		t.Errorf("a single tier should be read as a list of one: %+v, %v", s, err)
	}
}
