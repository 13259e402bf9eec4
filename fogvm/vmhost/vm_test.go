package vmhost

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/cgroup"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// entrypointEnv prints the variables of the rig's entrypoint. It starts no program for each process: an emulated
// guest with two processors would need 25 times as long for that.
const entrypointEnv = `comm=$(grep -slx python3 /proc/[0-9]*/comm); tr '\0' '\n' <"${comm%comm}environ"`

func TestInsideTheGuest(t *testing.T) {
	t.Parallel()
	r := qemuRig(t)
	_, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	signer, err := ssh.NewSignerFromKey(private)
	if err != nil {
		t.Fatal(err)
	}
	r.vm.Guest.SSHKeys = []string{string(ssh.MarshalAuthorizedKey(signer.PublicKey()))}
	r.vm.Guest.Env = append(r.vm.Guest.Env, guestwire.EnvVar{Key: "COLOR", Value: `#fff "x" \y`})
	r.vm.AwaitSecrets, r.vm.Secrets = true, []guestwire.Secret{{Name: "DB", Value: []byte(hunterValue), Env: true}, {Name: "tls.key", Value: []byte("a\nb\n")}}
	r.vm.VCPU, r.vm.MemoryBytes, r.vm.BorrowedBytes = 2, 640<<20, 128<<20
	m := r.manage(t)
	m.readUsage(t, 0)
	m.sync(t, r.vm)
	status := m.await(t, r, "web-0", "ready", ready)

	for _, c := range []struct{ name, script, want string }{
		{"vcpus", "nproc", "2"},
		{"a borrower syncs by itself", "cat /proc/sys/vm/dirty_bytes", "33554432"},
		{"no nested virtualisation", `grep ^flags /proc/cpuinfo | grep -cvwE 'vmx|svm'`, "2"},
		{"only an emulated kernel avoids cmpxchg16b", "grep -cw cx16 /proc/cpuinfo || true", map[string]string{"tcg": "0", "kvm": "2"}[status.Accel]},
		{"programs for x86-64-v2 run", "/lib64/ld-linux-x86-64.so.2 --help | grep -c 'x86-64-v2 (supported'", "1"},
		{"memory blocks", `size=$(cat /sys/devices/system/memory/block_size_bytes); echo $(( $(grep -l online /sys/devices/system/memory/memory*/state | wc -l) * 0x$size ))`, strconv.Itoa(640 << 20)},
		{"disk", `for d in /sys/block/vd*; do [ "$(cat $d/serial)" = disk ] && echo $(( $(cat $d/size) * 512 )); done; true`, strconv.Itoa(1 << 30)},
		{"hostname", "hostname; getent hosts web | awk '{print $1}'", "web\n127.0.1.1"},
		{"root", "grep ' / ' /proc/mounts | cut -d' ' -f3", "overlay"},
		{"user", "id bigdog", "uid=1000(bigdog) gid=1000(bigdog) groups=1000(bigdog),27(sudo)"},
		{"home", "stat -c '%U %a' /home/bigdog; ls -A /home/bigdog | grep -c bashrc", "bigdog 755\n1"},
		{"environment", "echo $GREETING", "hello 'fog'"},
		{"entrypoint environment", entrypointEnv + ` | grep -E '^(GREETING|FORMATION_NAME|FORMATION_SLOT)=' | sort`, "FORMATION_NAME=web\nFORMATION_SLOT=0\nGREETING=hello 'fog'"},
		{"secrets", `cd /run/secrets && stat -c '%n %U %a' * && cat DB && printf x && cat tls.key; grep -c ' /run ' /proc/mounts; ls /run/secrets -A | wc -l`, "DB root 400\ntls.key root 400\n" + hunterValue + "xa\nb\n1\n2"},
		{"other users cannot read a secret", `setpriv --reuid 1000 --clear-groups cat /run/secrets/DB 2>&1 | grep -c denied`, "1"},
		{"secret in the entrypoint's environment", entrypointEnv + ` | grep -E '^(DB|tls)'`, "DB=" + hunterValue},
		{"secret in root's environment", `echo "$DB"`, hunterValue},
		{"secret in no other environment", `su -l nobody -s /bin/sh -c 'env; cat /etc/environment /run/formation/sessions/*' 2>&1 | grep -c DB=; true`, "0"},
		{"secret on no disk", "sync; grep -rl " + hunterValue[:8] + " /run/formation/disk/upper /etc /var | wc -l", "0"},
		{"dns server", "cat /etc/resolv.conf", "nameserver 192.168.127.1"},
		{"the host's /etc/hosts", `python3 -c 'import socket
s = socket.socket(type=socket.SOCK_DGRAM); s.settimeout(30)
s.sendto(b"\0\1\1\0\0\1\0\0\0\0\0\0\x09localhost\0\0\1\0\1", ("192.168.127.1", 53)); print(socket.inet_ntoa(s.recv(512)[-4:]))'`, "127.0.0.1"},
		// egress_test.go tests the destinations beyond the gateway, with its own hosts.
		{"the gateway has no open port", `python3 -c 'import socket
s = socket.socket(); s.settimeout(30); print(s.connect_ex(("192.168.127.1", 3002)))'`, "111"}, // ECONNREFUSED
		{"no zombies", "sh -c '(sleep 0.1 &) ; true'; sleep 0.5; grep -l '^State:.Z' /proc/[0-9]*/status 2>/dev/null | wc -l", "0"},
		{"key is not in the root", "grep -rl 'PRIVATE KEY' /run/formation/disk/upper | wc -l", "0"},
	} {
		out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"/bin/sh", "-c", c.script}})
		if code != 0 || strings.TrimSpace(out) != c.want {
			t.Errorf("%s: code %d, got %q, want %q", c.name, code, strings.TrimSpace(out), c.want)
		}
	}
	checkMemoryIsNotMerged(t, status)
	t.Run("exec as a user", func(t *testing.T) {
		out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", "id -un; pwd; echo $BONE; exit 7"}, User: "bigdog"})
		if code != 7 || out != "bigdog\n/home/bigdog\ntwo words\n" {
			t.Errorf("code %d, got %q", code, out)
		}
	})
	t.Run("exec with a terminal", func(t *testing.T) {
		out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", "tty; stty size 2>/dev/null || true"}, TTY: true, Size: guestwire.WindowSize{Rows: 33, Cols: 99}})
		if code != 0 || !strings.Contains(out, "/dev/pts/") || !strings.Contains(out, "33 99") {
			t.Errorf("code %d, got %q", code, out)
		}
	})
	t.Run("much output", func(t *testing.T) {
		out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", "head -c 3000000 /dev/zero | tr '\\0' x"}})
		if code != 0 || len(out) != 3000000 {
			t.Errorf("code %d, %d bytes", code, len(out))
		}
	})
	t.Run("unknown command", func(t *testing.T) {
		client, server := net.Pipe()
		go m.Exec(context.Background(), "web-0", guestwire.ExecRequest{Argv: []string{"no-such-thing"}}, server)
		_, err := guestwire.RunExec(context.Background(), client, guestwire.ExecIO{Stdout: io.Discard, Stderr: io.Discard})
		if err == nil || !strings.Contains(err.Error(), "no-such-thing") {
			t.Errorf("got %v", err)
		}
	})
	t.Run("ssh", func(t *testing.T) {
		for user, want := range map[string]string{"bigdog": "uid=1000(bigdog) gid=1000(bigdog) groups=1000(bigdog),27(sudo)\nhello 'fog'\ntwo words\n#fff \"x\" \\y\n", "root": ""} {
			out, err := sshRun(m, "web-0", user, signer, status.SSHHostKey, `id; echo "$GREETING"; echo "$BONE"; printf '%s\n' "$COLOR"`)
			if want == "" {
				if err == nil {
					t.Errorf("%s logged in", user)
				}
				continue
			}
			if err != nil || out != want {
				t.Errorf("%s: %v, got %q", user, err, out)
			}
		}
	})
	t.Run("ssh has the program's secrets", func(t *testing.T) {
		out, err := sshRun(m, "web-0", "bigdog", signer, status.SSHHostKey, `echo "$DB"; DB= sh -lc 'echo "$DB"'`)
		if err != nil || out != strings.Repeat(hunterValue+"\n", 2) {
			t.Errorf("%v, got %q", err, out)
		}
	})
	t.Run("dialing a closed port is refused", func(t *testing.T) {
		_, err := m.Dial(context.Background(), "web-0", 81)
		if err == nil || !strings.Contains(err.Error(), "refused") {
			t.Errorf("got %v", err)
		}
	})
	t.Run("a new SSH key needs no reboot", func(t *testing.T) {
		_, other, err := ed25519.GenerateKey(rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		second, err := ssh.NewSignerFromKey(other)
		if err != nil {
			t.Fatal(err)
		}
		r.vm.Guest.SSHKeys = []string{string(ssh.MarshalAuthorizedKey(second.PublicKey()))}
		m.sync(t, r.vm)
		testwait.Until(t, time.Minute, "login with the new key", func() bool {
			_, err := sshRun(m, "web-0", "bigdog", second, status.SSHHostKey, "true")
			return err == nil
		})
		if _, err := sshRun(m, "web-0", "bigdog", signer, status.SSHHostKey, "true"); err == nil {
			t.Error("the old key still logs in")
		}
	})
	t.Run("a new secret needs no reboot", func(t *testing.T) {
		r.vm.Secrets = []guestwire.Secret{{Name: "DB", Value: []byte("new"), Env: true}}
		m.sync(t, r.vm)
		testwait.Until(t, time.Minute, "the guest has the new secret", func() bool {
			out, _ := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", "cat /run/secrets/DB; ls -A /run/secrets"}})
			return out == "newDB\n"
		})
	})
	t.Run("secrets are in no file on the host", func(t *testing.T) {
		for _, name := range []string{rundir.SpecFile, rundir.StateFile, rundir.ShimLog, rundir.ConsoleLog, rundir.AppLog} {
			b, err := os.ReadFile(filepath.Join(r.cfg.Dir, "web-0", name))
			if err != nil {
				t.Fatal(err)
			}
			if bytes.Contains(b, []byte(hunterValue)) {
				t.Errorf("a secret was found in %s", name)
			}
		}
		s, _ := m.status("web-0")
		for _, pid := range []int{s.PID, s.ShimPID} {
			b, err := os.ReadFile(fmt.Sprintf("/proc/%d/limits", pid))
			if err != nil || !regexp.MustCompile(`Max core file size +0 +0`).Match(b) {
				t.Errorf("process %d may leave a core file: %v", pid, err)
			}
			b, err = os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			if err != nil || bytes.Contains(b, []byte(hunterValue)) {
				t.Errorf("a secret was found in the arguments of process %d: %v", pid, err)
			}
		}
	})
	t.Run("the counters match a known load", func(t *testing.T) { checkCountersOfAKnownLoad(t, m, r) })
	beforeReboots := m.readUsage(t, 1)[0]
	t.Run("reboot from inside", func(t *testing.T) {
		m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", "touch /kept && sync"}})
		for _, how := range []string{
			"kill -INT 1",                       // as ctrl-alt-del does: gracefully
			"sync; echo b >/proc/sysrq-trigger", // at once
		} {
			before, _ := m.status("web-0")
			go m.Exec(context.Background(), "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-c", how}}, discardConn(t))
			after := m.await(t, r, "web-0", "ready after "+how, func(s vmspec.Status) bool { return ready(s) && s.PID != before.PID })
			if after.ShimPID != before.ShimPID {
				t.Error("the shim's PID changed during the reboot")
			}
			if out, _ := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"ls", "/kept"}}); strings.TrimSpace(out) != "/kept" {
				t.Errorf("disk not kept: %q", out)
			}
			if out, _ := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"cat", "/run/secrets/DB"}}); out != "new" {
				t.Errorf("after a reboot the secret is %q, want the new value", out)
			}
		}
	})
	checkTheEndIsCounted(t, m, r, beforeReboots)
}

// checkMemoryIsNotMerged fails if QEMU lets the host merge any of its pages with those of others.
func checkMemoryIsNotMerged(t *testing.T, s vmspec.Status) {
	t.Helper()
	smaps, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", s.PID))
	must(t, err)
	if !regexp.MustCompile(fmt.Sprintf(`(?m)^Size: +(%d|%d) kB$`, s.Size.MemoryBytes>>10, s.Size.MemoryBytes>>10-8)).Match(smaps) { // see memorySize
		t.Errorf("%s: no mapping of QEMU has the size of the guest's memory", s.ID)
	}
	if flags := regexp.MustCompile(`(?m)^VmFlags:.* mg\b.*`).Find(smaps); flags != nil {
		t.Errorf("%s: the host may merge QEMU's pages: %s", s.ID, flags)
	}
}

// hunterValue is a secret that the tests search for in places where it must not appear.
const hunterValue = "hunter2-9f1c-4e77"

func discardConn(t testing.TB) net.Conn {
	a, b := net.Pipe()
	go io.Copy(io.Discard, a)
	t.Cleanup(func() { a.Close() })
	return b
}

func sshRun(m *managed, id, user string, key ssh.Signer, hostKey, command string) (string, error) {
	want, _, _, _, err := ssh.ParseAuthorizedKey([]byte(hostKey))
	if err != nil {
		return "", fmt.Errorf("host key %q: %w", hostKey, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), guestTime)
	defer cancel()
	conn, err := m.Dial(ctx, id, 22)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	c, chans, reqs, err := ssh.NewClientConn(conn, "guest", &ssh.ClientConfig{User: user,
		Auth: []ssh.AuthMethod{ssh.PublicKeys(key)}, HostKeyCallback: ssh.FixedHostKey(want)})
	if err != nil {
		return "", err
	}
	client := ssh.NewClient(c, chans, reqs)
	defer client.Close()
	session, err := client.NewSession()
	if err != nil {
		return "", err
	}
	out, err := session.Output(command)
	return string(out), err
}

// The test kills each process of a real VM in turn.
func TestKill9(t *testing.T) {
	t.Parallel()
	r := quickRig(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	first := m.await(t, r, "web-0", "ready", ready)
	gone := func(pid int) bool { return syscall.Kill(pid, 0) == syscall.ESRCH }

	checkConfinement(t, filepath.Join(r.cfg.Dir, "web-0"))
	t.Run("keeper killed: the shim and QEMU die too and the VM restarts", func(t *testing.T) {
		kill(t, parentPID(first.ShimPID))
		testwait.Until(t, 10*time.Second, "both gone", func() bool { return gone(first.PID) && gone(first.ShimPID) })
		first = m.await(t, r, "web-0", "ready again", func(s vmspec.Status) bool { return ready(s) && s.PID != first.PID })
	})
	t.Run("shim killed: QEMU dies too and the VM restarts", func(t *testing.T) {
		kill(t, first.ShimPID)
		testwait.Until(t, 10*time.Second, "QEMU gone", func() bool { return gone(first.PID) })
		m.await(t, r, "web-0", "seen as failed or relaunched", func(s vmspec.Status) bool { return s.PID != first.PID })
		m.await(t, r, "web-0", "ready again", func(s vmspec.Status) bool { return ready(s) && s.PID != first.PID })
	})
	t.Run("QEMU killed: the reason is shown and the VM restarts", func(t *testing.T) {
		before, _ := m.status("web-0")
		kill(t, before.PID)
		s := m.await(t, r, "web-0", "failed", func(s vmspec.Status) bool { return s.Phase == vmspec.Failed })
		if !strings.Contains(s.Reason, "SIGKILL") {
			t.Errorf("reason %q", s.Reason)
		}
		m.await(t, r, "web-0", "ready again", func(s vmspec.Status) bool { return ready(s) && s.PID != before.PID })
	})
	t.Run("all killed: a new Manager starts the VM from its disk", func(t *testing.T) {
		before, _ := m.status("web-0")
		m.end(t)
		kill(t, before.ShimPID)
		kill(t, before.PID)
		testwait.Until(t, 10*time.Second, "both gone", func() bool { return gone(before.PID) && gone(before.ShimPID) })
		again := r.manage(t)
		if s, _ := again.status("web-0"); s.Phase != vmspec.Stopped || s.PID != 0 {
			t.Errorf("stale status: %+v", s)
		}
		if _, err := os.Stat(filepath.Join(r.cfg.Dir, "web-0", shimwire.Socket)); !os.IsNotExist(err) {
			t.Errorf("stale socket: %v", err)
		}
		again.sync(t, r.vm)
		s := again.await(t, r, "web-0", "ready", ready)
		if s.SSHHostKey != first.SSHHostKey {
			t.Error("the disk was not kept")
		}
		again.end(t)
	})
	t.Run("run directory deleted: the VM exits", func(t *testing.T) {
		must(t, os.RemoveAll(filepath.Join(r.cfg.Dir, "web-0")))
		testwait.Until(t, time.Minute, "no process left", func() bool { return len(processesNaming(t, r.cfg.Dir)) == 0 })
	})
	if left, _ := filepath.Glob("/sys/fs/cgroup/*/formation-" + cgroup.Name(filepath.Join(r.cfg.Dir, "web-0"))); len(left) > 0 {
		t.Errorf("cgroups left: %v", left)
	}
}

func kill(t testing.TB, pid int) {
	t.Helper()
	if pid <= 1 {
		t.Fatalf("bad pid %d", pid)
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && err != syscall.ESRCH {
		t.Fatal(err)
	}
}

func TestFailureReasonsOfRealGuests(t *testing.T) {
	t.Parallel()
	r := qemuRig(t)
	m := r.manage(t)
	broken := func(id string, change func(*vmspec.VM)) vmspec.VM {
		vm := r.vm
		vm.ID, vm.VCPU, vm.MemoryBytes, vm.Guest.Expose = id, 1, 256<<20, nil
		change(&vm)
		return vm
	}
	runs := func(restartRule string, port int, argv ...string) func(*vmspec.VM) {
		return func(v *vmspec.VM) {
			v.Guest.Restart, v.Guest.Entrypoint = restartRule, argv
			if port != 0 {
				v.Guest.Expose = []guestwire.Port{{Port: port}}
			}
		}
	}
	cases := []struct {
		vm    vmspec.VM
		phase vmspec.Phase
		want  string // a pattern
	}{
		{broken("never-0", runs(guestwire.RestartNever, 0, "sh", "-c", "echo no such table >&2; exit 2")), vmspec.Failed, "^entrypoint exited with code 2: no such table$"},
		{broken("loop-0", runs("", 0, "/no/such/program")), vmspec.Unhealthy, "^entrypoint could not start: /no/such/program does not exist; "},
		{broken("kernel-0", func(v *vmspec.VM) { v.Lowers = []string{r.vm.Kernel} }), vmspec.Failed, `\(squashfs\) on /layers/00: invalid argument`},
		// With a port, the VM cannot become ready while a slow guest is still running out of memory.
		{broken("memory-0", runs(guestwire.RestartNever, 8080, "sh", "-c", "tail /dev/zero; exit 1")), vmspec.Failed, "^out of memory: tail used [0-9]+ MiB of 256 MiB; raise MEM$"},
		{broken("loopback-0", runs("", 8080, "python3", "-m", "http.server", "--bind", "127.0.0.1", "8080")), vmspec.Unhealthy, "^port 8080 is open on 127.0.0.1 only, .* 0.0.0.0$"},
		{broken("ssh-0", runs(guestwire.RestartNever, 22, "python3", "-c", "import socket, time; time.sleep(5); socket.create_server(('', 22))")), vmspec.Failed, "^port 22 is used by the VM's SSH server; "},
	}
	if !testtier.All() { // one that fails, and one that the kernel kills
		cases = append(cases[:1], cases[3])
	}
	for len(cases) > 0 { // two at a time, because an emulating host has few CPUs
		now := cases[:min(2, len(cases))]
		cases = cases[len(now):]
		var vms []vmspec.VM
		for _, c := range now {
			vms = append(vms, c.vm)
		}
		m.sync(t, vms...)
		for _, c := range now {
			want := regexp.MustCompile(c.want)
			m.await(t, r, c.vm.ID, string(c.phase)+": "+c.want, func(s vmspec.Status) bool {
				if s.Ready {
					t.Fatalf("%s is ready: %+v", c.vm.ID, s)
				}
				return s.Phase == c.phase && want.MatchString(s.Reason)
			})
		}
	}
	m.sync(t)
	testwait.Until(t, r.patience, "VMs gone", func() bool { return len(m.List()) == 0 })
}
