//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

const diskFormfile = `NAME keeps
REPLICAS 1
MEM 256M
DISK 1G
COPY app.sh /app/
HEALTHCHECK --interval=1s CMD test -e /run/up
ENTRYPOINT ["sh", "/app/app.sh"]
`

// TestE2EDiskIsKept: a guest's data survives every change to the Formfile that keeps the pack's
// files. After a file of an ephemeral app changes, one command restores the disk with its pack.
// TestE2EWrittenFiles changes the files of other apps.
func TestE2EDiskIsKept(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("SKIP: needs a real guest that writes to its disk")
	}
	f := newFleet(t, 2)
	me := f.via(f.nodes[0])
	me.setUp()
	dir := t.TempDir()
	formfile := diskFormfile
	write := func(name, text string) {
		t.Helper()
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
	ship := func(t *testing.T, flags ...string) (talk string) {
		t.Helper()
		write("Formfile", formfile)
		_, talk, code := me.run(append([]string{"ship", dir, "--wait", "--timeout", "6m"}, flags...)...)
		if code != 0 {
			t.Fatalf("form ship: exit %d\n%s", code, talk)
		}
		return talk
	}
	in := func(t *testing.T, script string) string {
		t.Helper()
		out, talk, code := me.run("manage", "exec", "keeps", "--", "sh", "-c", script)
		if code != 0 {
			t.Fatalf("%s: exit %d, %s%s", script, code, out, talk)
		}
		return strings.TrimSpace(out)
	}
	write("app.sh", "touch /run/up; exec sleep infinity # release 1\n")
	ship(t)
	in(t, "echo precious >/srv/marker; echo mine >>/app/notes; sync")
	instead := func(old, text string) func() {
		return func() { formfile = strings.Replace(formfile, old, text, 1) }
	}
	changes := []struct {
		name   string
		change func()
		check  string // prints yes once the change has taken effect
	}{
		{"DESCRIPTION", func() { formfile += "DESCRIPTION hello\n" }, "echo yes"},
		{"MEM", instead("MEM 256M", "MEM 300M"), "awk '/MemTotal/ && $2 > 230000 {print \"yes\"}' /proc/meminfo"},
		{"VCPU", func() { formfile += "VCPU 2\n" }, "test $(nproc) = 2 && echo yes"},
		{"ENV", func() { formfile += "ENV GREETING=hallo\n" }, "grep -qz GREETING=hallo /proc/$(pgrep -xo sleep)/environ && echo yes"},
		{"EXPOSE", func() { formfile += "EXPOSE 8080/udp\n" }, "echo yes"},
		{"USER", func() { formfile += "USER username:bigdog\n" }, "id bigdog >/dev/null && echo yes"},
		{"HEALTHCHECK", instead("--interval=1s", "--interval=2s"), "echo yes"},
		{"ENTRYPOINT", instead(`["sh", "/app/app.sh"]`, `["sh", "-e", "/app/app.sh"]`), "echo yes"},
		{"a larger DISK", instead("DISK 1G", "DISK 2G"), "test $(df -m --output=size / | tail -n 1) -gt 1500 && echo yes"},
	}
	perShip := len(changes) // each ship costs a boot
	if testtier.All() {
		perShip = 1
	}
	for group := range slices.Chunk(changes, perShip) {
		for _, c := range group {
			c.change()
		}
		talk := ship(t)
		for _, c := range group {
			t.Run(c.name, func(t *testing.T) {
				if strings.Contains(talk, "disk") {
					t.Errorf("ship mentioned the disk, although the disk should be kept:\n%s", talk)
				}
				if got := in(t, "cat /srv/marker /app/notes; "+c.check); got != "precious\nmine\nyes" {
					t.Errorf("the guest printed %q, want its earlier files and the new setting", got)
				}
			})
		}
		if t.Failed() {
			return
		}
	}
	t.Run("a smaller DISK is refused", func(t *testing.T) {
		keep := formfile
		instead("DISK 2G", "DISK 1G")()
		write("Formfile", formfile)
		formfile = keep
		if _, talk, code := me.run("ship", dir); code != 2 || !strings.Contains(talk, "2 GiB") || !strings.Contains(talk, "in use") {
			t.Errorf("exit %d, %s", code, talk)
		}
	})
	t.Run("another file of an ephemeral app", func(t *testing.T) {
		formfile += "EPHEMERAL\n"
		write("app.sh", "touch /run/up; exec sleep infinity # release 2\n")
		talk := ship(t)
		if n := strings.Count(talk, "form disk restore keeps"); n != 1 {
			t.Errorf("ship printed the restore command %d times, want once:\n%s", n, talk)
		}
		if got := in(t, "ls /srv; tail -c 2 /app/app.sh"); got != "2" {
			t.Errorf("the guest printed %q, want an empty /srv and release 2", got)
		}
		if out := me.must("manage", "inspect", "keeps"); !strings.Contains(out, "set aside") {
			t.Errorf("inspect lists no disk that was set aside:\n%s", out)
		}
		runs := func(release string) {
			t.Helper()
			f.eventually(bootTime, "the old disk with release "+release, func() error {
				out, talk, code := me.run("manage", "exec", "keeps", "--", "sh", "-c", "cat /srv/marker /app/notes; tail -c 2 /app/app.sh")
				if got := strings.TrimSpace(out); code != 0 || got != "precious\nmine\n"+release {
					return fmt.Errorf("exit %d, %q %s", code, got, talk)
				}
				return nil
			})
		}
		elsewhere := me // the owner's second machine, which has no pack
		elsewhere.extra = append(slices.Clone(me.extra), "XDG_DATA_HOME="+t.TempDir())
		elsewhere.must("manage", "disk", "restore", "keeps", "--wait", "--timeout", "6m")
		runs("1")

		if !testtier.All() { // the rest takes two more boots
			return
		}
		// Restore only the disk, under release 2.
		ship(t)
		me.must("manage", "disk", "restore", "keeps", "--keep-pack", "--wait", "--timeout", "6m")
		runs("2")
	})
}
