package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

// The printed block of words restores a key whose password file is lost.
func TestPrintedWordsReplaceALostPassword(t *testing.T) {
	h := newHome(t)
	t.Setenv("FORM_KEY_FILE", "")
	_, made, talk := h.form("key", "new")
	_, block, _ := strings.Cut(talk, "by anyone.\n")
	a, _, _ := h.app()
	path, _, err := a.keyPath()
	must(t, err)
	must(t, os.Remove(passwordBeside(path)))
	h.wantMessage("key device add "+stmt.KeyOf(testKey(7)).String(), api.ExitNotFound, filepath.Base(passwordBeside(path)), "form key import --force")
	if code, out, talk := h.formWithStdin(block, "key", "import", "--force"); code != api.ExitOK || out != made {
		t.Fatalf("exit %d, %q, want %q: %s", code, out, made, talk)
	}
	_, err = a.openKey()
	must(t, err)
}

func TestKeyOfNodeAddNamesNoFlagsOfOtherCommands(t *testing.T) {
	h := newHome(t)
	t.Setenv("FORM_KEY_FILE", "")
	a, _, talk := h.app()
	must(t, a.ensureKey(true))
	if said := talk.String(); !strings.Contains(said, "wrote a random one") || strings.Contains(said, "--no-password") || strings.Contains(said, "--password-file") {
		t.Error(said)
	}
}

func TestPromptReadsAllPastedWords(t *testing.T) {
	row := strings.Repeat("  10 word    ", 6)
	for _, lines := range [][]string{
		{row, row, row, row}, {"", row, row, row, row}, {row, row, ""}, {"", ""},
		{strings.Repeat("word ", 12)}, {strings.Repeat("word ", 24)}, {strings.Repeat("0", 64)},
	} {
		rest := lines
		text, err := promptForWords(func(string) (line string, err error) {
			if len(rest) == 0 {
				return "", io.EOF
			}
			line, rest = rest[0], rest[1:]
			return line, nil
		})
		if err != nil || len(rest) > 0 || len(strings.Fields(text)) != len(strings.Fields(strings.Join(lines, " "))) {
			t.Errorf("%q: read %q, left %q: %v", lines, text, rest, err)
		}
	}
}
