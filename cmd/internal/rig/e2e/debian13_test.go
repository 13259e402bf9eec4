//go:build e2e

package e2e

import (
	"fmt"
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
		f.eventually(bootTime, "the restarted node to publish the server's kernel", func() error {
			if i := u.instance("old"); len(i.Replicas) == 0 || i.Replicas[0].Kernel == "" {
				return fmt.Errorf("%+v", i.Replicas)
			}
			return nil
		})
		u.wantOutput("ls --attention", "old has an outdated base", "form upgrade old")
		u.must("upgrade", "old", "--wait")
		now := inGuest("old", "modprobe xfs; grep -q xfs /proc/filesystems; uname -r")
		t.Logf("from %s to %s", kernel, now)
		if !strings.Contains(now, "deb13") || inGuest("old", describe) != files || u.instance("old").NewerKernel != "" {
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
	f.step("the released form ships an upgraded app again, and leaves its disk and kernel", func(t *testing.T) {
		app := t.TempDir()
		writeProjectFile(t, filepath.Join(app, "Formfile"), "NAME app\nNOCOPY\nENTRYPOINT [\"sleep\", \"infinity\"]\n")
		shipAsReleased := func() {
			f.bin = programsOf(t, lastRelease)
			f.as(node).must("ship", app, "--replicas", "1", "--wait")
			f.bin = today
		}
		shipAsReleased()
		inGuest("app", "touch /etc/note")
		f.as(node).must("upgrade", "app", "--wait")
		shipAsReleased()
		inGuest("app", "test -e /etc/note; uname -r | grep deb13")
		f.as(node).must("rm", "--yes", "app")
	})
	f.step("a new server has Debian 13, and updates itself", func(t *testing.T) {
		f.as(node).must("new", "fresh")
		f.as(node).must("ssh", "fresh", "--", "grep ^13 /etc/debian_version")
		inGuest("fresh", `systemctl is-system-running --wait || { systemctl --failed; journalctl -p err -n 20; exit 1; }
			systemctl is-active apt-daily-upgrade.timer; apt-config dump | grep 'Periodic::Unattended-Upgrade "1"'`)
	})
	f.step("a restart waits for a running update, and finishes an interrupted one", func(t *testing.T) {
		f.as(node).must("cp", filepath.Join(dir, "hello.deb"), "fresh:/srv/")
		inGuest("fresh", interruptUpdates)
		f.as(node).must("upgrade", "fresh", "--wait")
		inGuest("fresh", `ls /srv/finished; systemctl is-system-running --wait
			while systemctl --quiet is-active formation-repair-packages; do sleep 1; done
			journalctl -u formation-repair-packages; hello; apt-get check; test -z "$(dpkg --audit)"`)
	})
}

// interruptUpdates starts a stand-in for unattended-upgrade that is slow to stop, and kills dpkg while it unpacks hello.
const interruptUpdates = `cd /srv
{ dpkg-deb -f hello.deb; echo Filename: hello.deb; echo Size: $(stat -c %s hello.deb); echo SHA256: $(sha256sum hello.deb | cut -c -64); } >Packages
echo 'deb [trusted=yes] copy:/srv ./' >/etc/apt/sources.list
cat >unattended-upgrade <<'END'
#!/bin/sh
trap 'sleep 20; touch /srv/finished; exit' TERM
echo $$ >/run/unattended-upgrades.pid
while sleep 1; do :; done
END
printf '#!/bin/sh\n/srv/unattended-upgrade; exit\n' >/usr/lib/apt/apt.systemd.daily
dpkg-deb -R hello.deb tree; printf '#!/bin/sh\nkill -KILL $PPID\n' >tree/DEBIAN/preinst
chmod 755 unattended-upgrade tree/DEBIAN/preinst; dpkg-deb -Z none -b tree deadly.deb
systemctl start --no-block apt-daily-upgrade; until [ -s /run/unattended-upgrades.pid ]; do sleep 1; done
! dpkg -i deadly.deb`
