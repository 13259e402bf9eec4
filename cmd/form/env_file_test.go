package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
)

func TestEnvFiles(t *testing.T) {
	for _, c := range []struct{ line, want string }{
		{"A=value", "value"},
		{"A=a=b==", "a=b=="},
		{"A=pa$$word$1", "pa$$word$1"},
		{`A="two words"`, "two words"},
		{`A='it is "so"'`, `it is "so"`},
		{`A="say "hi""`, `say "hi"`},
		{"A=before#after", "before#after"},
		{"A=#fff", "#fff"},
		{"A= # a comment", ""},
		{"A=before # a comment", "before"},
		{`A="x # y" # a comment`, "x # y"},
		{"A=Grüße 🚀", "Grüße 🚀"},
		{"A=", ""},
		{`A=""`, ""},
		{"A = spaced ", "spaced"},
		{"export A=exported", "exported"},
		{"export\tA=exported", "exported"},
		{"A=first\nA=last", "last"},
		{"# a comment\n\nA=x\n", "x"},
		{`A=C:\new\table`, `C:\new\table`},
		{"A=\"-----BEGIN KEY-----\nabc  def\n\n-----END KEY-----\" # of the site\n", "-----BEGIN KEY-----\nabc  def\n\n-----END KEY-----"},
	} {
		got, err := parseEnvFile(c.line)
		if err != nil || !slices.Equal(got, []envVar{{"A", c.want}}) {
			t.Errorf("%q: %v, %v; want A=%q", c.line, got, err, c.want)
		}
	}
	if got, err := parseEnvFile("exported=1"); err != nil || !slices.Equal(got, []envVar{{"exported", "1"}}) {
		t.Errorf("a name that begins with export: %v, %v", got, err)
	}
}

func TestBadEnvFilesAreRefusedWithoutTheirText(t *testing.T) {
	for line, want := range map[string]string{
		"A=\"hunter2\nB=\"hunter2\"":           "1: the value of A has text after the closing quote",
		"A=x\nhunter2":                         "2: the line has no =",
		"hunter2 x=1":                          "1: invalid variable name before =",
		`A="hunter2`:                           `1: the value of A has no closing "`,
		`A="hunter2" y`:                        "1: the value of A has text after the closing quote",
		"A=" + strings.Repeat("hunter2", 1000): "1: the value of A is longer than 4096 bytes",
	} {
		_, err := parseEnvFile(line)
		if err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%.30q: %v, want %q", line, err, want)
		} else if strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%.30q: the error shows the secret: %v", line, err)
		}
	}
}

func FuzzParseEnvFile(f *testing.F) {
	f.Add("A=1\nexport B='x' # y\n")
	f.Add(`A="say "hi""`)
	f.Fuzz(func(t *testing.T, text string) {
		vars, err := parseEnvFile(text)
		if err != nil {
			return
		}
		seen := map[string]bool{}
		for _, v := range vars {
			if seen[v.name] || !edit.VariableName.MatchString(v.name) || !strings.Contains(text, v.value) {
				t.Errorf("%q gives %q=%q", text, v.name, v.value)
			}
			seen[v.name] = true
		}
	})
}

func TestLargeEnvFileIsShippedAsABundle(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	pack := putPack(t, kit.DefaultDir("", os.Getenv).Store(), h.owner).String()
	id := ""
	for _, step := range []struct {
		file               string
		variables, secrets int
		restarts           uint64
	}{{".env", 5, 5, 0}, {".env", 300, 3, 1}, {".env", 300, 3, 1}, {"other.env", 200, 3, 1}, {".env", 200, 2, 2}} {
		file := filepath.Join(h.dir, step.file)
		var text []byte
		for n := range step.variables {
			text = fmt.Appendf(text, "V%03d=%030d\n", n, n)
		}
		must(t, os.WriteFile(file, text, 0o600))
		code, out, talk := h.form("ship", pack, "--env-file", file, "--hold", "50ms")
		if code != 0 || strings.Contains(talk, "keeps variables") != (step.file == "other.env") {
			t.Fatalf("%+v: exit %d: %s", step, code, talk)
		}
		id = strings.TrimSpace(out)
		if n, restarts := len(h.daemon.View().Secrets(id)), h.spec(id).Restart; n != step.secrets || restarts != step.restarts {
			t.Errorf("%+v: %d secrets, %d restarts", step, n, restarts)
		}
	}
	if code, _, talk := h.form("secret", "rm", id, "formation.env.1"); code != 0 || len(h.daemon.View().Secrets(id)) > 0 {
		t.Errorf("secret rm of one part should remove the whole bundle: exit %d: %s", code, talk)
	}
}

func TestBadVariablesAreRefusedWithoutTheirValues(t *testing.T) {
	for name, value := range map[string]string{"two words": hunter, "ZERO": hunter + "\x00", "HUGE": strings.Repeat(hunter, 1<<17)} {
		_, err := ship.BundleVariables(map[string]string{name: value})
		if err == nil || !strings.Contains(err.Error(), name) || strings.Contains(err.Error(), hunter) {
			t.Errorf("%s: %.200v", name, err)
		}
	}
}
