//go:build e2e

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
)

func TestE2EDebian13(t *testing.T) {
	testtier.NeedAll(t)
	f, dir := emptyFleet(t), t.TempDir()
	today := f.bin
	f.bin = programsOf(t, "0381f0be")
	node := f.startNodes(1).nodes[0]
	inGuest := func(name, script string) string {
		return strings.TrimSpace(f.as(node).must("manage", "exec", "-u", "root", name, "--", "sh", "-ec", script))
	}
	const describe = "hello; cat /etc/debian_version /etc/note /home/note; dpkg-query -W | sha256sum"
	var files, kernel string

	f.step("a released server gets a package and files by hand", func(t *testing.T) {
		u := f.as(node)
		u.setUp()
		u.must("new", "old")
		if out, err := exec.Command("sh", "-ec", `cd "$0"; apt-get download hello; mv hello_*.deb hello.deb`, dir).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		u.must("cp", filepath.Join(dir, "hello.deb"), "old:/var/tmp/")
		inGuest("old", "dpkg -i /var/tmp/hello.deb; echo disk >/etc/note; echo volume >/home/note")
		files, kernel = inGuest("old", describe), inGuest("old", "uname -r")
	})
	f.bin = today
	f.step("form upgrade gives it a newer kernel with its modules, and keeps the files", func(t *testing.T) {
		node.kill()
		node.run()
		u := f.as(node)
		if car := os.Getenv("FORMATION_BASE_13"); car != "" {
			u.must("base", "import", "--publish", car)
		} else {
			u.must("base", "build", "--publish", "--name", "debian:13")
		}
		u.wantOutput("ls --attention", "old has an outdated base", "form upgrade old")
		u.must("upgrade", "old", "--wait")
		now := inGuest("old", "modprobe xfs; grep -q xfs /proc/filesystems; uname -r")
		if t.Logf("from %s to %s", kernel, now); !strings.Contains(now, "deb13") || inGuest("old", describe) != files || u.instance("old").NewerKernel != "" {
			t.Errorf("the server runs %s, and has %q instead of %q", now, inGuest("old", describe), files)
		}
	})
	f.step("a rollback returns the kernel, and keeps what was written since", func(t *testing.T) {
		inGuest("old", "touch /etc/later")
		f.as(node).must("rollback", "old", "--wait")
		if now := inGuest("old", "test -e /etc/later; uname -r"); now != kernel {
			t.Errorf("the server runs %s", now)
		}
		f.as(node).must("rm", "--yes", "old")
	})
	f.step("a new server has Debian 13, and updates itself", func(t *testing.T) {
		f.as(node).must("new", "fresh")
		f.as(node).must("ssh", "fresh", "--", "grep ^13 /etc/debian_version")
		inGuest("fresh", `systemctl is-system-running --wait || { systemctl --failed; journalctl -p err -n 20; exit 1; }
			systemctl is-active apt-daily-upgrade.timer; apt-config dump | grep 'Periodic::Unattended-Upgrade "1"'`)
	})
}
