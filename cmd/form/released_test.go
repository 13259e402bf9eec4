package main

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/api"
)

// The kit and the packs that a released version wrote still open.
func TestReleasedVersionsKit(t *testing.T) {
	h := newHome(t)
	if out, err := exec.Command("tar", "-C", h.dir, "-xzf", "../formd/testdata/released/data.tar.gz", "home").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	t.Setenv("HOME", filepath.Join(h.dir, "home"))
	t.Setenv("FORM_KEY_FILE", "")
	t.Setenv("FORM_PASSWORD", "fixture")
	for args, want := range map[string]string{
		"key show": "12D3KooW",
		"pack ls":  "web",
	} {
		if code, out, talk := h.form(strings.Fields(args)...); code != api.ExitOK || !strings.Contains(out, want) {
			t.Errorf("form %s: exit %d, %s%s", args, code, out, talk)
		}
	}
}
