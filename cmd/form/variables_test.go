package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/form/internal/kit"
	"github.com/formthefog/formation/crdt"
)

func TestLargeEnvFileIsShippedAsABundle(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	pack := putPack(t, kit.DefaultDir("", os.Getenv).Store(), h.owner).String()
	file, id := filepath.Join(h.dir, ".env"), ""
	for _, step := range []struct {
		variables, secrets int
		restarts           uint64
	}{{5, 5, 0}, {300, 3, 1}, {300, 3, 1}, {200, 2, 2}} {
		var text []byte
		for n := range step.variables {
			text = fmt.Appendf(text, "V%03d=%030d\n", n, n)
		}
		must(t, os.WriteFile(file, text, 0o600))
		code, out, talk := h.form("ship", pack, "--env-file", file, "--hold", "50ms")
		if code != 0 || strings.Contains(talk, "keeps variables") {
			t.Fatalf("%+v: exit %d: %s", step, code, talk)
		}
		id = strings.TrimSpace(out)
		if n, restarts := len(h.daemon.View().Secrets(id)), h.spec(id).Restart; n != step.secrets || restarts != step.restarts {
			t.Errorf("%+v: %d secrets, %d restarts", step, n, restarts)
		}
	}
	none, err := bundleVariables(nil)
	have := append([]crdt.Secret{{Name: "OWN", Env: true}}, h.daemon.View().Secrets(id)...)
	if gone := obsoleteSecrets(have, none); err != nil || len(gone) != 2 || none[0].isCurrent(have, h.owner) || !none[0].isCurrent(nil, h.owner) {
		t.Errorf("an empty environment removes %v, %v", gone, err)
	}
	if code, _, talk := h.form("secret", "rm", id, "formation.env.1"); code != 0 || len(h.daemon.View().Secrets(id)) > 0 {
		t.Errorf("removing one part leaves others: exit %d: %s", code, talk)
	}
}

func TestBadVariablesAreRefusedWithoutTheirValues(t *testing.T) {
	for name, value := range map[string]string{"two words": hunter, "ZERO": hunter + "\x00", "HUGE": strings.Repeat(hunter, 1<<17)} {
		_, err := bundleVariables(map[string]string{name: value})
		if err == nil || !strings.Contains(err.Error(), name) || strings.Contains(err.Error(), hunter) {
			t.Errorf("%s: %.200v", name, err)
		}
	}
}
