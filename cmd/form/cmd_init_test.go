package main

import (
	"bytes"
	"os"
	"regexp"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestInitWritesAValidFormfile(t *testing.T) {
	h := newHome(t)
	t.Chdir(t.TempDir())
	h.wantOutput("init My_Shop", "My_Shop/Formfile")
	t.Chdir("My_Shop")
	h.wantOutput("validate", "ok")

	text, err := os.ReadFile("Formfile")
	must(t, err)
	if !bytes.HasPrefix(text, []byte("NAME my-shop\n")) {
		t.Errorf("the app is not named after its folder:\n%s", text)
	}
	must(t, os.WriteFile("app.py", nil, 0o600))
	must(t, os.WriteFile("Formfile", regexp.MustCompile(`(?m)^NOCOPY|^# ([A-Z]{2})`).ReplaceAll(text, []byte("$1")), 0o600))
	h.wantOutput("validate", "ok") // with the lines that it suggests
}

// A new Formfile would replace or hide the file that describes the app.
func TestInitLeavesADescribedAppAlone(t *testing.T) {
	h := newHome(t)
	for _, name := range []string{"Formfile", "Formfile.txt", "Dockerfile", "compose.yaml"} {
		t.Chdir(t.TempDir())
		must(t, os.WriteFile(name, []byte("mine"), 0o600))
		code, _, talk := h.form("init")
		files, err := os.ReadDir(".")
		must(t, err)
		if text, err := os.ReadFile(name); err != nil || code == api.ExitOK || len(files) != 1 || string(text) != "mine" {
			t.Errorf("beside %s: exit %d, %v, %v: %s", name, code, files, err, talk)
		}
	}
}
