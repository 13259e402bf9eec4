package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// privateMachine gives a namespace its own /etc, /run, /var/lib and first process. $1 is a folder for
// the files. The machine has neither systemd nor a resolver service, and lasts until its input ends.
const privateMachine = `set -e
mount --make-rprivate /
mkdir "$1/etc" "$1/bin"
cp /etc/passwd /etc/group "$1/etc"
ln -s "$(command -v getent)" "$1/bin"
cd "$1/etc"
echo '127.0.0.1 localhost' >hosts
echo 'hosts: files dns' >nsswitch.conf
echo 'nameserver 127.0.0.1' >resolv.conf
mount --bind . /etc
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/lib
echo ready
read -r _ || true
`

// On a plain Debian server, the names go into /etc/hosts. form says when they do not resolve.
func TestNetJoinWithoutAResolverService(t *testing.T) {
	t.Parallel()
	l, dir := newLaptop(t), t.TempDir()
	first := l.ns.Command(context.Background(), "unshare", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child", "sh", "-c", privateMachine, "sh", dir)
	first.Stderr = os.Stderr
	in, err := first.StdinPipe()
	must(t, err)
	out, err := first.StdoutPipe()
	must(t, err)
	must(t, first.Start())
	t.Cleanup(func() { in.Close(); must(t, first.Wait()) })
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		t.Fatalf("the machine says %q, %v", line, err)
	}
	self, err := os.Executable()
	must(t, err)
	expect := func(script string, want ...string) {
		t.Helper()
		ns := fmt.Sprintf("/proc/%d/ns/", first.Process.Pid)
		cmd := exec.CommandContext(t.Context(), "nsenter", "--mount="+ns+"mnt", "--net="+ns+"net", "--pid="+ns+"pid_for_children",
			"sh", "-c", `form() { PATH=$BIN "$FORM" "$@"; echo "exit $?"; }; `+script)
		cmd.Env = append(l.env, "FORM="+self, "BIN="+dir+"/bin", "FORM_API=")
		out, err := cmd.CombinedOutput()
		for _, w := range want {
			if err != nil || !strings.Contains(string(out), w) {
				t.Fatalf("%s: %v; the output lacks %q:\n%s", script, err, w, out)
			}
		}
	}
	name := "hello." + testSettings.Zone
	expect("form net join --permanent", "needs systemd", "hint: to join until the next reboot: form net join --detach", "exit 1")
	expect("form net join --detach", name+" resolves, through /etc/hosts", "joined: interface form0", "exit 0")
	expect("curl -sS --noproxy '*' --max-time 60 http://"+name, "hello over the mesh")
	expect("form net join --detach; form doctor", "joined: interface form0", "ok    mesh-interface", "ok    mesh-names")

	// A kill leaves the names, and leaving removes them. Other lines stay.
	expect(`echo '192.0.2.1 mine' >>/etc/hosts
		for p in /proc/[0-9]*; do ! grep -qs 'joine[d]' $p/cmdline || [ $p = /proc/$$ ] || kill -9 ${p#/proc/}; done
		while ip link show form0 >/dev/null 2>&1; do sleep 0.05; done
		grep -c hello /etc/hosts >/dev/null && form net leave; echo "[$(cat /etc/hosts)]"`, "[127.0.0.1 localhost\n192.0.2.1 mine]")

	// This machine has no IPv6, and at first ignores /etc/hosts.
	expect(`echo 1 >/proc/sys/net/ipv6/conf/default/disable_ipv6; echo 'hosts: dns' >/etc/nsswitch.conf; form net join --detach; form doctor`,
		"warning: "+name+" does not resolve: this machine's resolver ignores /etc/hosts", "fail  mesh-names", "/etc/nsswitch.conf")
	// As in a container, /etc/hosts cannot be replaced.
	expect(`form net leave; echo 'hosts: files' >/etc/nsswitch.conf; mount --bind /etc/hosts /etc/hosts; form net join --detach; getent hosts `+name,
		name+" resolves, through /etc/hosts", l.node.Guest4.String())
	expect(`FORM_PEER= form net leave; echo "[$(cat /etc/hosts)]"`, "left\nexit 0", "[127.0.0.1 localhost\n192.0.2.1 mine]")
}
