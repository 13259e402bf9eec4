package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// On a node without a kit, doctor checks only the node, so that a monitor can run it. A key that is
// named but missing still fails.
func TestDoctorWithoutKit(t *testing.T) {
	h := newHome(t)
	t.Setenv("FORM_KEY_FILE", "")
	code, out, talk := h.form("doctor")
	if code != api.ExitOK || !strings.Contains(out, "ok    kit            no kit") || strings.Contains(out, "fail") || strings.Contains(out, " ssh ") {
		t.Errorf("exit %d\n%s%s", code, out, talk)
	}
	if code, out, talk := h.form("doctor", "--quiet"); code != api.ExitOK || out+talk != "" {
		t.Errorf("doctor --quiet on a healthy node: exit %d, %q; want exit 0 and no output", code, out+talk)
	}
	t.Setenv("FORM_KEY_FILE", filepath.Join(h.dir, "missing.key"))
	if code, out, _ := h.form("doctor", "-q"); code != api.ExitFailed || !strings.Contains(out, "fail  key") || strings.Contains(out, "ok ") {
		t.Errorf("--quiet with a failure: exit %d\n%s", code, out)
	}
	if code, out, _ := h.form("doctor"); code != api.ExitFailed || !strings.Contains(out, "fail  key") {
		t.Errorf("doctor with a missing key file: exit %d\n%s", code, out)
	}
}
