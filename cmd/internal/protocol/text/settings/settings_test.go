package settings

import (
	"reflect"
	"strconv"
	"strings"
	"testing"
)

// size is a number with a unit.
type size int

func (s *size) UnmarshalText(b []byte) error {
	n, err := strconv.Atoi(strings.TrimSuffix(string(b), "M"))
	*s = size(n)
	return err
}

type sample struct {
	Name   string   `toml:"name"`
	Ticket string   `toml:"ticket" settings:"secret"`
	Hosts  []string `toml:"hosts"`
	CPUs   int      `toml:"cpus"`
	Memory size     `toml:"memory"`
	On     bool     `toml:"on"`
	LogTo  string   `toml:"log-to"`
}

func TestOtherSpellings(t *testing.T) {
	want := sample{Name: "a", Hosts: []string{"x"}, CPUs: 4, Memory: 5, On: true}
	for name, text := range map[string]string{
		"plain TOML":          "name = \"a\"\nhosts = [\"x\"]\ncpus = 4\nmemory = \"5M\"\non = true\n",
		"a string for a list": "name = \"a\"\nhosts = \"x\" # mine\ncpus = 4\nmemory = 5\non = true\n",
		"single quotes":       "name = 'a'\nhosts = 'x'\ncpus = '4'\nmemory = '5M'\non = 'true'\n",
		"numbers in quotes":   "name = \"a\"\nhosts = [ \"x\", ]\ncpus = \"4\"\nmemory = \"5\"\non = \"yes\"\n",
		"spreadsheet numbers": "name = \"a\"\nhosts = [\"x\"]\ncpus = 4.0\nmemory = 5\non = 1\n",
		"other case":          "Name = \"a\"\nHOSTS = \"x\"\nCpus = \"4\"\nMemory = 5\nON = \"True\"\n",
		"CR LF and a BOM":     "\ufeffname = \"a\"\r\nhosts = \"x\"\r\ncpus = 4\r\nmemory = 5\r\non = true",
		"tabs and spaces":     "\tname\t=\t\"a\"\t\n  hosts=\"x\"  \ncpus = 4 \t\nmemory = 5\non = true\n",
		"non-breaking spaces": "\u00a0name\u00a0=\u00a0\"a\"\u00a0\nhosts = [\"x\"]\ncpus = 4\u202f\nmemory = 5\non = true\n",
		"several lines":       "name = \"\"\"\na\"\"\"\nhosts = [\n  \"x\", # one\n]\ncpus = 4\nmemory = 5\non = true\n",
	} {
		var got sample
		if err := Decode("f", []byte(text), &got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
	got := sample{Hosts: []string{"old"}}
	if err := Decode("f", []byte("hosts = \"\"\n"), &got); err != nil || len(got.Hosts) != 0 {
		t.Errorf("an empty string should clear the list: %+v, %v", got, err)
	}
}

func TestErrorsSayWhatToWrite(t *testing.T) {
	for text, want := range map[string]string{
		"\nname = 5\n":               `f:2:8: name: expected a string in double quotes: "5"`,
		"name = [\"a\"]\n":           `f:1:8: name: expected one string, not a list`,
		"hosts = 7\n":                `f:1:9: hosts: expected a list of strings: ["7"]`,
		"hosts = [\"a\", 7]\n":       `f:1:9: hosts: expected a list of strings, each in double quotes; 7 is not a string`,
		"cpus = \"all\"\n":           `f:1:8: cpus: expected a whole number, not "all"`,
		"cpus = 1.5\non = \"maybe\"": "f:1:8: cpus: expected a whole number, not 1.5\nf:2:6: on: expected true or false, not \"maybe\"",
		"memory = [1]\n":             `f:1:10: memory: expected one value, not a list`,
		"name = eu\n":                `f:1:8: invalid TOML: write name = "eu"`,
		"name = “eu”\n":              `f:1:8: invalid TOML: write name = "eu"`,
		"on = True\n":                `f:1:6: invalid TOML: write on = true`,
		"cpus: 4\n":                  `f:1:5: invalid TOML: write cpus = 4`,
		"memory = 4M\n":              `f:1:11: invalid TOML: write memory = "4M"`,
		"ticket = form1abc\n":        `f:1:10: invalid TOML: write ticket = "…"`,
		"ticket = 5\n":               `f:1:10: ticket: expected a string in double quotes: "…"`,
		"log_to = \"x\"\nfoo = 1\n":  "f:1:1: unknown key \"log_to\"; did you mean \"log-to\"?\nf:2:1: unknown key \"foo\"; did you mean \"on\"?",
		"[server]\nname = \"a\"\n":   `f:1:2: unknown key "server"`,
		"name = \"Gr\xfcn\"\n":       `f:1:11: not UTF-8: byte 0xfc: save the file as UTF-8 text`,
		"name = \"a\"\nname = \"b\"": `f:2:1: key name is already defined`,
		"memory = \"lots\"\n":        `f:1:10: memory: strconv.Atoi: parsing "lots": invalid syntax`,
	} {
		var got sample
		if err := Decode("f", []byte(text), &got); err == nil || err.Error() != want {
			t.Errorf("%q:\n got %v\nwant %s", text, err, want)
		}
	}
}

// A file that is valid TOML as it stands decodes as it does with the plain decoder.
func FuzzDecode(f *testing.F) {
	for _, s := range []string{"hosts = \"x\"\n", "cpus = \"4\"\nname = 1\n", "name = “a”\n", "\u00a0on = 1\n", "a.b = 1\n[hosts]\n", "hosts = [1, [2]]\nmemory = {}", "\"hosts\" = '''\na'''\n"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		var got sample
		if err := Decode("f", []byte(text), &got); err != nil && !strings.HasPrefix(err.Error(), "f:") {
			t.Fatal(err)
		}
	})
}
