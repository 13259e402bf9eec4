//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshservice"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/wgtest"
)

// plainServer fills the folder $1 with a Debian server that has neither systemd-resolved nor
// resolvconf, and the user alice. Its programs are this machine's /usr.
const plainServer = `set -e
cd "$1"
mkdir -p usr/local local/bin etc/ssh etc/systemd/system var home/alice root
for d in bin sbin lib lib64; do ln -s usr/$d $d; done
cp -L /etc/os-release etc/
printf 'root:x:0:0::/root:/bin/sh\nalice:x:1000:1000::/home/alice:/bin/sh\n' >etc/passwd
printf 'root:x:0:\nalice:x:1000:\n' >etc/group
printf 'passwd: files\ngroup: files\nhosts: files dns\n' >etc/nsswitch.conf
echo 'multi on' >etc/host.conf
echo '127.0.0.1 localhost' >etc/hosts
echo 'nameserver 127.0.0.1' >etc/resolv.conf
echo 'Include /etc/ssh/ssh_config.d/*.conf' >etc/ssh/ssh_config
echo 0123456789abcdef0123456789abcdef >etc/machine-id
cp "$2" home/alice/form
chown -R 1000:1000 home/alice
`

// installResolved makes a running container use the systemd-resolved that is unpacked in /resolved.
const installResolved = `cd /resolved
cp usr/bin/resolvectl $(ls lib/systemd/systemd-resolved usr/lib/systemd/systemd-resolved 2>/dev/null) /usr/local/bin
sed 's|^ExecStart=.*|ExecStart=!!/usr/local/bin/systemd-resolved|' $(find . -type f -name systemd-resolved.service) >/etc/systemd/system/systemd-resolved.service
mkdir -p /etc/dbus-1/system.d
cp usr/share/dbus-1/system.d/org.freedesktop.resolve1.conf /etc/dbus-1/system.d
systemd-sysusers /resolved/usr/lib/sysusers.d/systemd-resolve.conf
printf '[Resolve]\nFallbackDNS=\nLLMNR=no\nMulticastDNS=no\n' >/etc/systemd/resolved.conf
echo 'nameserver 127.0.0.53' >/etc/resolv.conf
systemctl enable systemd-resolved
`

// container is a machine with a real systemd, in its own network namespace.
type container struct {
	t     *testing.T
	root  string
	netns string
	cmd   *exec.Cmd // nil while it is off
	init  string    // the process ID of its systemd
}

func (c *container) boot() {
	c.t.Helper()
	args := []string{"--quiet", "--boot", "--directory", c.root, "--bind-ro", "/usr", "--bind", c.root + "/local:/usr/local", "--register=no", "--console=passive",
		"--network-namespace-path", c.netns, "--capability=CAP_NET_ADMIN", "--resolv-conf=off", "--link-journal=no", "--machine", fmt.Sprint("form-join-", os.Getpid())}
	if !new(meshservice.Machine).HasSystemd() {
		args = append(args, "--keep-unit")
	}
	c.cmd = exec.Command("systemd-nspawn", append(args, "--", "systemd.unit=multi-user.target", "systemd.firstboot=no")...)
	c.cmd.Stderr = os.Stderr
	must(c.t, c.cmd.Start())
	testwait.UntilNil(c.t, 2*time.Minute, "the container to boot", func() error {
		children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", c.cmd.Process.Pid))
		c.init = strings.TrimSpace(string(children))
		if name, _ := os.ReadFile("/proc/" + c.init + "/comm"); string(name) != "systemd\n" {
			return fmt.Errorf("its first process is %q: %v", name, err)
		}
		_, err = c.try("root", "systemctl is-active multi-user.target")
		return err
	})
}

func (c *container) powerOff() {
	if c.cmd != nil {
		must(c.t, c.cmd.Process.Signal(syscall.SIGTERM)) // an orderly shutdown
		must(c.t, c.cmd.Wait())
		c.cmd = nil
	}
}

// try runs a script as root or alice, and returns all its output.
func (c *container) try(user, script string) (string, error) {
	args, home := []string{"300", "nsenter", "--target", c.init, "--all", "--root", "--wd"}, "/root"
	if user != "root" {
		args, home = append(args, "--setuid", "1000", "--setgid", "1000"), "/home/"+user
	}
	cmd := exec.Command("timeout", append(args, "sh", "-ec", script)...)
	cmd.Env = []string{"HOME=" + home, "PATH=" + home + ":/usr/local/bin:/usr/bin:/usr/sbin"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return string(out), err
}

// expect runs a script, which must exit with the code and print all of want.
func (c *container) expect(user, script string, code int, want ...string) string {
	c.t.Helper()
	out, _ := c.try(user, "set +e; (set -e; "+script+"); echo exit $?")
	c.t.Logf("%s$ %.200s\n%s", user, script, out)
	for _, w := range append(want, fmt.Sprintf("exit %d\n", code)) {
		if !strings.Contains(out, w) {
			log, _ := c.try("root", "journalctl --no-pager -n 40 -u 'form-mesh-*'")
			c.t.Fatalf("the output lacks %q\n%s", w, log)
		}
	}
	return out
}

// sudoAdvice runs the sudo command that form has printed.
func (c *container) sudoAdvice(out string, want ...string) {
	c.t.Helper()
	_, advice, _ := strings.Cut(out, "hint: sudo ")
	advice, _, _ = strings.Cut(advice, "\n")
	c.expect("root", advice, 0, want...)
}

// TestE2EJoinPermanently follows an ordinary user's server, whose stock ssh reaches two real VMs by
// name: through a release, a reboot, new addresses of nodes, a revocation and form net leave.
func TestE2EJoinPermanently(t *testing.T) {
	testtier.NeedAll(t)
	if _, err := exec.LookPath("systemd-nspawn"); err != nil || !hasRealVMs(t) {
		t.Skip("SKIP: needs systemd-nspawn and real guests")
	}
	t.Parallel()
	far, near := wgtest.NewNamespace(t, "nodes"), wgtest.NewNamespace(t, "server")
	wgtest.Link(far, "eth0", "10.9.0.1/24", near, "eth0", "10.9.0.2/24")
	f := emptyFleet(t)
	f.templates = false
	first := f.startIn(far, "--accept", "any")
	f.ticket = strings.TrimSpace(f.as(first).must("net", "invite", "--role", "node,owner"))
	f.startIn(far, "--accept", "any", "--join", f.ticket)
	c := &container{t: t, root: filepath.Join(f.dir, "server"), netns: "/run/netns/" + strings.TrimSpace(near.Run("ip", "netns", "identify"))}
	must(t, os.Mkdir(c.root, 0o755))
	near.Run("sh", "-c", plainServer, "sh", c.root, filepath.Join(f.bin, "form"))
	t.Cleanup(c.powerOff)
	c.boot()

	out := c.expect("alice", "form kit init --yes --no-password --join-formnet --ticket "+f.ticket, 0, "has not joined the mesh")
	c.expect("alice", "form doctor", 0, "the kit asks to join the mesh permanently", "fix: form net join --permanent")
	c.sudoAdvice(out, "joined: interface form0", "form-mesh-form0.service brings form0 back", "through /etc/hosts")
	c.expect("root", `systemd-analyze verify form-mesh-form0.service; ! grep -r -e /home/ -e form1 /etc/systemd/system /var/lib/form-mesh/form0/device.json`, 0)

	// The server cannot build, so the same owner ships from outside.
	owner := f.user("FORM_API=unix://"+first.socket(), "FORM_CONFIG="+c.root+"/home/alice/.config/form")
	owner.drop = far.Command(t.Context()).Args
	owner.must("base", "import", requireEnv(t, "FORMATION_BASE"))
	logIn := func(release string) {
		t.Helper()
		f.eventually(bootTime, "ssh to reach release "+release, func() error {
			_, err := c.try("alice", `for name in web 0.web 1.web; do
				test "$(ssh -o BatchMode=yes -o StrictHostKeyChecking=yes -o ConnectTimeout=10 bob@$name.dev.formation.cloud cat /release)" = `+release+`
			done`)
			return err
		})
	}
	app := func(release string) string {
		dir := t.TempDir()
		must(t, os.WriteFile(filepath.Join(dir, "release"), []byte(release), 0o644))
		must(t, os.WriteFile(filepath.Join(dir, "Formfile"), []byte("NAME web\nMEM 256M\nDISK 1G\nUSER username:bob\nCOPY release /\n"), 0o644))
		return dir
	}
	ship := func(release string) (hostKeys string) {
		owner.must("ship", app(release), "--replicas", "2", "--wait=all", "--timeout", bootTime.String())
		logIn(release)
		return c.expect("alice", "ssh-keyscan -T 60 -t ed25519 0.web.dev.formation.cloud 1.web.dev.formation.cloud 2>/dev/null | sort", 0, "1.web.dev.formation.cloud ssh-ed25519")
	}
	if before, after := ship("1"), ship("2"); before != after {
		t.Errorf("a release with other files has changed the host keys from\n%s\nto\n%s", before, after)
	}
	c.expect("alice", "form doctor", 0, "ok    mesh-service", "ok    mesh-interface", "ok    mesh-names     web.dev.formation.cloud resolves", "ok    mesh-ssh")

	const join, pid = "/home/alice/form --config /home/alice/.config/form net join --permanent", "systemctl show -p MainPID form-mesh-form0"
	before := c.expect("root", pid, 0)
	c.expect("root", join, 0, "to log in: ssh USER@web.dev.formation.cloud")
	c.expect("root", pid, 0, before) // a repetition breaks no connection

	// The machine boots without its network, its form and its kit. The ticket's node has a new port.
	c.expect("alice", "cd; mkdir away; mv form .config away", 0)
	c.powerOff()
	if hosts, err := os.ReadFile(c.root + "/etc/hosts"); err != nil || string(hosts) != "127.0.0.1 localhost\n" {
		t.Errorf("after the shutdown /etc/hosts is %q, %v", hosts, err)
	}
	first.kill()
	first.at = nil
	first.run()
	near.Run("ip", "link", "set", "eth0", "down")
	c.boot()
	c.expect("alice", "ip link show form0; cd; mv away/form away/.config .; form doctor", api.ExitFailed, "ok    mesh-service", "form0 is up, but hears from no node")
	near.Run("ip", "link", "set", "eth0", "up")
	logIn("2")

	// The service follows the upgrades of a form that belongs to root, and outlives it.
	const running = `systemctl restart form-mesh-form0; readlink /proc/$(systemctl show --value -p MainPID form-mesh-form0)/exe`
	_, port, _ := strings.Cut(first.addr, "/tcp/")
	c.expect("alice", "form kit init --yes --host /ip4/10.9.0.1/tcp/"+port, 0)
	c.expect("root", "install /home/alice/form /usr/local/bin; "+strings.TrimPrefix(join, "/home/alice/")+"; "+running, 0, "/usr/local/bin/form\n")
	c.expect("root", "chown alice /usr/local/bin/form; "+running, 0, "/usr/local/libexec/form-mesh/form0/form\n")

	c.expect("alice", `form key device rm $(form key device ls | grep 'this machine' | cut -d' ' -f1)`, 0)
	f.eventually(2*time.Minute, "form doctor to report the revocation", func() error {
		_, err := c.try("alice", "form doctor | grep 'was revoked'")
		return err
	})
	c.sudoAdvice(c.expect("alice", "form net join --permanent", api.ExitNotAllowed, "joins as a new device"), "joined: interface form0")
	logIn("2")

	// Another owner on the same machine has an instance of the same name. The first ticket has the old port.
	const kitInit = "form kit init --yes --no-password --join-formnet --json --ticket "
	c.expect("root", kitInit+f.ticket, 0, "has not joined the mesh", "addresses answers", "check that formd runs on that machine")
	ticket := strings.TrimSpace(f.as(first).must("net", "invite", "--role", "node,owner"))
	c.expect("root", kitInit+ticket+" 2>&1 >/root/answer; grep -c '^{' /root/answer; ! grep joined /root/answer", 0, "joined: interface form1")
	second := f.user("FORM_API=unix://"+first.socket(), "FORM_CONFIG="+c.root+"/root/.config/form")
	second.drop = owner.drop
	second.must("ship", app("root's"), "--replicas", "1", "--wait", "--timeout", bootTime.String())
	f.eventually(bootTime, "ssh to reach the second owner's instance by its long name", func() error {
		_, err := c.try("root", `ssh -o BatchMode=yes -o ConnectTimeout=10 bob@$(grep -m1 ' web[.].*form1$' /etc/hosts | grep -o 'web[a-z0-9.-]*') cat /release | grep root`)
		return err
	})
	c.expect("root", "form doctor", 0, "warn  mesh-names", "lead nowhere, because another interface has them too")
	f.eventually(time.Minute, "the name of both to lead to neither", func() error {
		_, err := c.try("alice", `test "$(getent hosts web.dev.formation.cloud | cut -d' ' -f1 | sort -u)" = 255.255.255.255`)
		return err
	})
	c.expect("root", "form net leave; ! ip link show form1", 0, "left")
	logIn("2")

	if unpacked := filepath.Join(os.Getenv("FORMATION_RESOLVED"), "root"); filepath.IsAbs(unpacked) && exec.Command("test", "-x", unpacked+"/usr/bin/resolvectl").Run() == nil {
		near.Run("cp", "-a", unpacked, c.root+"/resolved")
		c.expect("root", installResolved, 0)
		c.powerOff()
		c.boot()
		logIn("2")
		c.expect("alice", "form doctor; ! grep form /etc/hosts", 0, "web.dev.formation.cloud resolves, through systemd-resolved")
	} else {
		t.Log("not checked: systemd-resolved, because FORMATION_RESOLVED does not have it")
	}

	// On a terminal, form calls sudo itself. This sudo only shows its arguments.
	c.expect("alice", `cd; printf '#!/bin/sh\necho "sudo: $*"; exit 7' >sudo; chmod +x sudo; script -qec 'form net leave' /dev/null`, 7, "form net leave --interface form0")

	near.Run("ip", "link", "set", "eth0", "down") // leaving needs no node
	c.sudoAdvice(c.expect("alice", "form net leave", api.ExitNotAllowed), "left")
	c.expect("root", `test -z "$(find /etc /var/lib /usr/local -name '*form-mesh*'; ip -brief link | grep form0; grep form /etc/hosts /run/form-mesh/known_hosts)"`, 0)
}
