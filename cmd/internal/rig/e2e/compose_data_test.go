//go:build e2e

package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/internal/testing/testtier"
)

const filesCompose = `name: files
services:
  web:
    image: web:1
    user: app
    ports: [8080]
    mem_limit: 192m
    volumes:
      - ./app:/app
      - ./app.db:/srv/app.db
      - ./uploads:/uploads
      - ./config.yml:/srv/config.yml:ro
`

// TestE2EComposeData: a project that the released form has started keeps what its app wrote, and its
// mounts then follow today's rule.
func TestE2EComposeData(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f := newFleet(t, 1)
	u, dir := f.as(f.nodes[0]), t.TempDir()
	u.extra = append(u.extra, packer.MirrorsVariable+"=*="+serveShopImages(t), "COMPOSE_FILE="+filepath.Join(dir, "compose.yaml"))
	old := u
	old.form = filepath.Join(programsOf(t, "acb620b3"), "form")
	old.must("kit", "init", "--yes", "--no-password")
	old.must("base", "import", requireEnv(t, "FORMATION_BASE"))
	write := func(name, text string) { writeProjectFile(t, filepath.Join(dir, name), text) }
	expect := func(want string, args ...string) {
		t.Helper()
		if got := strings.Join(strings.Fields(u.must(args...)), " "); !strings.HasSuffix(got, want) {
			t.Errorf("form %s: %q, want %q", args, got, want)
		}
	}
	inWeb := func(want, script string) {
		t.Helper()
		expect(want, "manage", "exec", "files-web", "--", "sh", "-ec", script)
	}
	up := func(want string, conflicts int) {
		t.Helper()
		out, err := u.command(t.Context(), u.form, "up", "-d").CombinedOutput()
		t.Logf("form up:\n%s", out)
		if err != nil || !strings.Contains(string(out), "files-web: "+want) || strings.Count(string(out), "conflict: ") != conflicts {
			t.Fatalf("want %s and %d conflicts: %v", want, conflicts, err)
		}
	}
	for name, text := range map[string]string{
		"compose.yaml": filesCompose, "config.yml": "one\n", "app.db": "", "uploads/.gitkeep": "",
		"app/edited": "1\n", "app/both": "1\n", "app/gone": "1\n", "app/logs/old": "1\n",
	} {
		write(name, text)
	}
	old.must("up", "-d")
	inWeb("", "echo row >>/srv/app.db; echo photo >/uploads/a; echo app >/app/both; echo made >/app/logs/new; rm /app/gone")

	write("config.yml", "two\n")
	write("app/edited", "2\n")
	write("app/both", "2\n")
	write("uploads/import.csv", "csv\n")
	write(".env", "A="+strings.Repeat("x", 5000)+"\n")
	write("compose.yaml", filesCompose+"      - ./app/logs:/logs\n      - ./.env:/srv/.env:ro\n      - ./new.db:/srv/new.db\n")
	up("updated", 1)
	const show = "cat /srv/config.yml /srv/app.db /uploads/a /uploads/import.csv /app/edited /app/both /app/both.from-local /logs/new; test ! -e /app/gone; wc -c </srv/.env"
	inWeb("two row photo csv 2 app 2 made 5003", show)
	up("unchanged", 0)
	inWeb("more", "echo more >>/srv/new.db; echo more >/logs/more; touch /uploads/b; rm /app/both.from-local; cat /app/logs/more")

	write("app/edited", "3\n") // this release has other files
	up("updated", 0)
	inWeb("row more 3 app made more", "cat /srv/app.db /srv/new.db /app/edited /app/both /logs/new /logs/more")
	expect("3 1", "run", "files-web", "--", "cat", "/app/edited", "/logs/old")
}
