//go:build e2e

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
)

// mustRefuse runs a command that must fail and print want. It returns what the command has printed.
func (u user) mustRefuse(t *testing.T, want string, args ...string) string {
	t.Helper()
	_, talk, code := u.run(args...)
	t.Logf("form %s: exit %d\n%s", args[0], code, talk)
	if code == 0 || !strings.Contains(talk, want) {
		t.Fatalf("want a failure that says %q", want)
	}
	return talk
}

// expectInGuest waits until a script prints want in a guest, which may still be returning to its previous release.
func (f *fleet) expectInGuest(u user, name, script, want string) {
	f.t.Helper()
	f.eventually(bootTime, fmt.Sprintf("%q to print %q", script, want), func() error {
		out, talk, code := u.run("exec", "root@"+name, "--", "sh", "-ec", script)
		if got := strings.Join(strings.Fields(out), " "); code != 0 || got != want {
			return fmt.Errorf("exit %d, %q %s", code, got, talk)
		}
		return nil
	})
}

// TestE2EShipLeavesNoDataBehind ships releases that would start an app without its newest data.
func TestE2EShipLeavesNoDataBehind(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f, dir := newFleet(t, 1), t.TempDir()
	u := f.as(f.nodes[0])
	u.setUp()
	write := func(name, text string) { writeProjectFile(t, filepath.Join(dir, name), text) }
	describe := func(name, lines string) {
		write("Formfile", "NAME "+name+"\nMEM 256M\n"+lines+"\nHEALTHCHECK --interval=1s CMD true\nENTRYPOINT [\"sleep\", \"infinity\"]\n")
	}
	ship := []string{"ship", dir, "--ready-within", "10m", "--timeout", "10m"}

	f.step("an edit that restores a file's size and time", func(t *testing.T) {
		describe("shop", "COPY app /app\nWORKDIR /app")
		write("app/version", "1\n")
		write("app/vault", "old\n")
		write("app/pg_control", "1\n")
		u.must(ship...)
		f.expectInGuest(u, "shop", "cd /app; echo new >vault; touch -r version vault; echo app >pg_control", "")
		write("app/version", "2\n")
		u.must(ship...)
		f.expectInGuest(u, "shop", "cat /app/version /app/vault", "2 new")
	})
	f.step("no hint gives up a part of a database", func(t *testing.T) {
		write("app/pg_control", "2\n")
		if talk := u.mustRefuse(t, "/app/pg_control", ship...); strings.Contains(talk, "--ephemeral") {
			t.Error("a hint offers --ephemeral")
		}
		write("app/pg_control", "1\n")
	})
	f.step("a copy that is older than the data", func(t *testing.T) {
		f.expectInGuest(u, "shop", "mkdir -p /srv/app; echo first >/app/rows; cp /app/rows /srv/app", "")
		f.expectInGuest(u, "shop", "echo second >>/app/rows", "")
		describe("shop", "COPY app /srv/app\nWORKDIR /srv/app")
		u.mustRefuse(t, `newer data in "/app"`, ship...)
		f.expectInGuest(u, "shop", "test ! -e /srv/app/version; cat /app/rows", "first second")
	})
	f.step("a WORKDIR that leaves its volume", func(t *testing.T) {
		describe("notes", "COPY app /code\nVOLUME /data 1G\nWORKDIR /data")
		u.must(ship...)
		f.expectInGuest(u, "notes", "echo row >/data/rows", "")
		describe("notes", "COPY app /code\nVOLUME /data 1G\nWORKDIR /code")
		u.mustRefuse(t, `has data in "/data"`, ship...)
		f.expectInGuest(u, "notes", "cat /proc/$(pgrep -xo sleep)/cwd/rows", "row")
	})
}

// TestE2EUpLeavesNoDataBehind changes a project's local files and mounts under a service with data.
func TestE2EUpLeavesNoDataBehind(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f := newFleet(t, 1)
	u := f.as(f.nodes[0])
	u.setUp()
	u.extra = append(u.extra, packer.MirrorsVariable+"=*="+serveShopImages(t))
	newProject := func(folder string) (write func(name, text string), up []string) {
		dir := filepath.Join(t.TempDir(), folder)
		return func(name, text string) { writeProjectFile(t, filepath.Join(dir, name), text) },
			[]string{"up", "-d", "-f", filepath.Join(dir, "compose.yaml"), "--ready-within", "10m"}
	}
	const service = "services:\n  web:\n    image: web:1\n    ports: [8080]\n    mem_limit: 192m\n"
	write, up := newProject("shop")

	f.step("rows that are only in a journal", func(t *testing.T) {
		write("compose.yaml", service+"    volumes: [./db:/db]\n")
		write("db/shop.db", "first\n")
		u.must(up...)
		f.expectInGuest(u, "shop-web", "echo rows >/db/shop.db-wal; mkdir /uploads; echo photo >/uploads/a", "")
		write("db/shop.db", "local\n")
		u.must(up...)
		f.expectInGuest(u, "shop-web", "cd /db; cat shop.db shop.db-wal shop.db.from-local", "first rows local")
	})
	f.step("a new mount over data", func(t *testing.T) {
		write("compose.yaml", service+"    volumes: [./db:/db, ./uploads:/uploads]\n")
		write("uploads/.gitkeep", "")
		u.mustRefuse(t, `has data in "/uploads"`, up...)
		f.expectInGuest(u, "shop-web", "cat /uploads/a /db/shop.db-wal", "photo rows")
	})
	f.step("two folders that have only a compose file", func(t *testing.T) {
		write, up := newProject("app")
		write("compose.yaml", service)
		u.must(up...)
		write, up = newProject("app")
		write("compose.yaml", "services:\n  web:\n    image: debian\n    command: sleep infinity\n")
		u.mustRefuse(t, "nothing was changed", up...)
		f.expectInGuest(u, "app-web", "cat /www/version", "1")
	})
}
