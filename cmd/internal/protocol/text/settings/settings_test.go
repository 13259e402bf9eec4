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
	Ticket string   `toml:"ticket"`
	Hosts  []string `toml:"hosts"`
	CPUs   int      `toml:"cpus"`
	Memory size     `toml:"memory"`
	On     bool     `toml:"on"`
	LogTo  string   `toml:"log-to"`
}

func TestSpellings(t *testing.T) {
	want := sample{Name: "a", Hosts: []string{"x"}, CPUs: 4, Memory: 5, On: true}
	for name, text := range map[string]string{
		"plain TOML":          "name = \"a\"\nhosts = [\"x\"]\ncpus = 4\nmemory = \"5M\"\non = true\n",
		"a string for a list": "name = \"a\"\nhosts = \"x\" # mine\ncpus = 4\nmemory = 5\non = true\n",
		"single quotes":       "name = 'a'\nhosts = 'x'\ncpus = 4\nmemory = '5M'\non = true\n",
		"other case":          "Name = \"a\"\nHOSTS = \"x\"\nCpus = 4\nMemory = 5\nON = true\n",
		"CR LF and a BOM":     "\ufeffname = \"a\"\r\nhosts = \"x\"\r\ncpus = 4\r\nmemory = 5\r\non = true",
		"tabs and spaces":     "\tname\t=\t\"a\"\t\n  hosts=\"x\"  \ncpus = 4 \t\nmemory = 5\non = true\n",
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
		"\nname = 5\n":                 `f:2:8: name: expected one string, as in name = "…"`,
		"name = [\"a\"]\n":             `f:1:8: name: expected one string, as in name = "…"`,
		"hosts = 7\n":                  `f:1:9: hosts: expected a list of strings, as in hosts = ["…", "…"]`,
		"hosts = [\"a\", 7]\n":         `f:1:15: hosts: expected a list of strings, as in hosts = ["…", "…"]`,
		"cpus = \"4\"\n":               `f:1:8: cpus: expected a whole number, as in cpus = 4`,
		"cpus = 1.5\n":                 `f:1:8: cpus: expected a whole number, as in cpus = 4`,
		"on = \"yes\"\n":               `f:1:6: on: expected true or false, as in on = true`,
		"on = 1\n":                     `f:1:6: on: expected true or false, as in on = true`,
		"memory = [1]\n":               `f:1:10: memory: expected one string, as in memory = "…"`,
		"name = eu\n":                  `f:1:8: invalid TOML: type the line again, as in name = "…"`,
		"name = “eu”\n":                `f:1:8: invalid TOML: type the line again, as in name = "…"`,
		"\u00a0name = 'eu'\n":          `f:1:1: invalid TOML: type the line again, as in name = "…"`,
		"on = True\n":                  `f:1:6: invalid TOML: type the line again, as in on = true`,
		"cpus: 4\n":                    `f:1:5: invalid TOML: type the line again, as in cpus = 4`,
		"memory = 4M\n":                `f:1:11: invalid TOML: type the line again, as in memory = "…"`,
		"ticket = form1abc\n":          `f:1:10: invalid TOML: type the line again, as in ticket = "…"`,
		"ticket = 5\n":                 `f:1:10: ticket: expected one string, as in ticket = "…"`,
		"log_to = \"x\"\nfoo = 1\n":    "f:1:1: unknown key \"log_to\"; did you mean \"log-to\"?\nf:2:1: unknown key \"foo\"; did you mean \"on\"?",
		"[server]\nname = \"a\"\n":     `f:1:2: unknown key "server"`,
		"name = \"Gr\xfcn\"\n":         `f:1:11: not UTF-8: byte 0xfc: save the file as UTF-8 text`,
		"name = \"a\"\nname = \"b\"":   `f:2:1: key name is already defined; remove one of its lines`,
		"memory = \"lots\"\n":          `f:1:10: memory: strconv.Atoi: parsing "lots": invalid syntax`,
		"[hosts]\n":                    `f:1:2: hosts: expected a list of strings, as in hosts = ["…", "…"]`,
		"[memory]\n":                   `f:1:2: memory: expected one string, as in memory = "…"`,
		"hosts.x = 'a'\n":              `f:1:7: hosts: expected a list of strings, as in hosts = ["…", "…"]`,
		"hosts = 'a'\nmemory = true\n": `f:2:10: memory: strconv.Atoi: parsing "true": invalid syntax`,
		"hosts = [\n'a'\n'b']":         `f:3:1: invalid TOML: expected ',' or ']' after array value`,
	} {
		var got sample
		if err := Decode("f", []byte(text), &got); err == nil || err.Error() != want {
			t.Errorf("%q:\n got %v\nwant %s", text, err, want)
		}
	}
}

// Any input is decoded, or refused with a message that names the file.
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
