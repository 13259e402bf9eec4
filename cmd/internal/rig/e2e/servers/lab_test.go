//go:build e2e && linux

package servers

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
)

const (
	sudoPassword = "it's a $ecret"
	laptopIP     = "192.168.90.1"
)

// patience is ample for any one command on a busy machine. It leaves time to report a hang.
func patience(t *testing.T) time.Duration {
	ample := 5 * time.Minute
	switch {
	case t.Name() == "TestServersOfTwoArchitectures": // apt runs in a guest of an emulated arm64 server
		ample = 2 * time.Hour
	case strings.HasPrefix(t.Name(), "TestServers"): // all of such a server is emulated
		ample *= 10
	}
	if end, ok := t.Deadline(); ok {
		return max(2*time.Second, min(ample, time.Until(end)-8*time.Second))
	}
	return ample
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// machine is a process that holds namespaces.
type machine struct {
	t   *testing.T
	cmd *exec.Cmd
}

func (m machine) pid() string { return strconv.Itoa(m.cmd.Process.Pid) }

// command returns a command that runs in the machine's namespaces.
func (m machine) command(ctx context.Context, argv ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "nsenter", slices.Concat([]string{"--target", m.pid(), "--all", "--"}, argv)...)
	cmd.Env, cmd.WaitDelay = []string{"PATH=/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"}, time.Second
	return cmd
}

func (m machine) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience(m.t))
	defer cancel()
	out, err := m.command(ctx, "bash", "-euc", script).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (m machine) sh(script string) string {
	m.t.Helper()
	out, err := m.try(script)
	if err != nil {
		m.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return out
}

// halt ends every process of the machine, because its first one ends.
func (m machine) halt() {
	_ = m.cmd.Process.Kill() // it may have been halted before
	_ = m.cmd.Wait()
}

// lab is a laptop with a network of its own, to which servers are connected.
type lab struct {
	machine
	dir, bin string
	servers  int
}

func requireEnv(t *testing.T, name string) string {
	if os.Getenv(name) == "" {
		t.Fatalf("%s is not set: run make e2e", name)
	}
	return os.Getenv(name)
}

func newLab(t *testing.T) *lab {
	if _, err := exec.LookPath("dpkg"); err != nil || os.Geteuid() != 0 {
		t.Skip("this test needs root on Debian or Ubuntu")
	}
	l := &lab{dir: t.TempDir(), bin: requireEnv(t, "FORMATION_BIN"), machine: machine{t, exec.Command("sleep", "infinity")}}
	l.cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if err := l.cmd.Start(); errors.Is(err, syscall.EPERM) {
		t.Skip("this test needs namespaces")
	} else {
		must(t, err)
	}
	t.Cleanup(l.halt)
	self, err := os.Executable()
	must(t, err)
	l.sh(fmt.Sprintf(`cd %q
		mount -t tmpfs tmpfs /run # hides the socket of a formd on this machine
		mount -t proc proc /proc
		ip link set lo up && ip link add br0 up type bridge && ip address add %s/24 dev br0
		ssh-keygen -q -N '' -t ed25519 -f key && ssh-keygen -q -N '' -t ed25519 -f host_key
		echo "* $(cat host_key.pub)" >known_hosts
		mkdir path && ln -s %q path/ssh
		echo %s >password`, l.dir, laptopIP, self, "'"+strings.ReplaceAll(sudoPassword, "'", `'\''`)+"'"))
	l.appendFile("ssh_config", fmt.Sprintf("Port 2222\nIdentityFile %s/key\nUserKnownHostsFile %[1]s/known_hosts\nHostKeyAlias lab\nRequestTTY force\n", l.dir))
	return l
}

func (l *lab) path(name string) string { return filepath.Join(l.dir, name) }

func (l *lab) appendFile(name, text string) {
	f, err := os.OpenFile(l.path(name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	must(l.t, err)
	_, err = f.WriteString(text)
	must(l.t, errors.Join(err, f.Close()))
}

// server is known to ssh by its name.
type server struct {
	machine
	name, ip string
}

// newServer starts a copy of this machine that has sshd and sudo, and a stand-in for systemd.
func (l *lab) newServer(name string) *server { return l.boot(name, "/") }

func (l *lab) boot(name, root string) *server {
	t := l.t
	t.Helper()
	l.servers++
	must(t, os.Mkdir(l.path(name), 0o755))
	s := &server{machine{t, exec.Command("testdata/boot.sh", l.dir, root, name)}, name, fmt.Sprintf("192.168.90.%d", 1+l.servers)}
	s.cmd.Env = append(os.Environ(), "FORMATION_SUDO_PASSWORD="+sudoPassword, "FORMATION_SERVERS="+requireEnv(t, "FORMATION_SERVERS"))
	s.cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWPID | syscall.CLONE_NEWNS | syscall.CLONE_NEWUTS | syscall.CLONE_NEWIPC | syscall.CLONE_NEWCGROUP,
		Pdeathsig:  syscall.SIGKILL, Setsid: true,
	}
	if root != "/" {
		s.cmd.SysProcAttr.UseCgroupFD, s.cmd.SysProcAttr.CgroupFD = true, newCgroup(t)
	}
	log := &syncBuffer{}
	s.cmd.Stdout, s.cmd.Stderr, s.cmd.WaitDelay = log, log, time.Second
	proceed, err := s.cmd.StdinPipe()
	must(t, errors.Join(err, s.cmd.Start()))
	t.Cleanup(func() {
		if t.Failed() && s.cmd.ProcessState == nil {
			out, _ := s.try("ps -e --forest -o pid,args; journalctl --no-pager -u formd | grep -v 'msg=.peer ' | tail -n 30")
			t.Logf("%s:\n%s", name, out)
		}
		s.halt()
	})
	// The machine's own tools set the card up, because a bare root has none.
	card := fmt.Sprintf("ip link add %[1]s netns %[2]s type veth peer eth0 netns %[3]s && nsenter -t %[2]s -n ip link set %[1]s master br0 up && "+
		"nsenter -t %[3]s -n sh -ec 'ip link set lo up; ip address add %[4]s/24 dev eth0; ip link set eth0 up'", name, l.pid(), s.pid(), s.ip)
	if out, err := exec.Command("unshare", "--net", "sh", "-ec", card).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	_, err = fmt.Fprintln(proceed)
	must(t, err)
	l.appendFile("ssh_config", fmt.Sprintf("Host %s\n  HostName %s\n", name, s.ip))
	testwait.UntilNil(t, patience(t), "sshd on "+name, func() error {
		if state, _ := os.ReadFile("/proc/" + s.pid() + "/stat"); bytes.Contains(state, []byte(") Z ")) {
			t.Fatalf("%s has not booted:\n%s", name, log)
		}
		_, err := l.try(": </dev/tcp/" + s.ip + "/2222")
		return err
	})
	return s
}

// newCgroup returns a cgroup for a server's systemd.
func newCgroup(t *testing.T) (fd int) {
	mount, err := exec.Command("findmnt", "--noheadings", "--first-only", "--output", "TARGET", "--types", "cgroup2").Output()
	own, ownErr := os.ReadFile("/proc/self/cgroup")
	must(t, errors.Join(err, ownErr))
	_, path, _ := strings.Cut(string(own), "0::")
	dir, err := os.MkdirTemp(strings.TrimSpace(string(mount))+strings.TrimSpace(path), "formation-test-")
	must(t, err)
	f, err := os.Open(dir)
	must(t, err)
	t.Cleanup(func() {
		must(t, f.Close())
		testwait.UntilNil(t, patience(t), "an empty cgroup", func() error { return exec.Command("find", dir, "-depth", "-type", "d", "-delete").Run() })
	})
	return int(f.Fd())
}

// path returns the name that this machine has for a file of the server.
func (s *server) path(name string) string { return "/proc/" + s.pid() + "/root" + name }

func (s *server) has(name string) bool {
	_, err := os.Lstat(s.path(name))
	if !errors.Is(err, fs.ErrNotExist) {
		must(s.t, err)
	}
	return err == nil
}

// awaitIdle waits until no step runs on the server.
func (s *server) awaitIdle() {
	s.t.Helper()
	testwait.Until(s.t, patience(s.t), "the end of the interrupted step", func() bool {
		names, err := filepath.Glob(s.path("/proc/[0-9]*/comm"))
		must(s.t, err)
		return !slices.ContainsFunc(names, func(file string) bool {
			name, _ := os.ReadFile(file) // the process may have ended
			return string(name) == "sh\n"
		})
	})
}

type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

// user runs form on the laptop.
type user struct {
	*lab
	home, form string
	folder     string // the working folder; "" for the root
	env        []string
}

// newUser has no kit.
func (l *lab) newUser(name string) user {
	return user{lab: l, home: l.path(name), form: filepath.Join(l.bin, "form"), env: []string{"FORM_RELEASE=" + l.path("no-release")}}
}

// withKit has a key without a password, because decrypting would take most of each command's time.
func (u user) withKit(args ...string) user {
	u.t.Helper()
	u.must(append([]string{"kit", "init", "--yes", "--no-password"}, args...)...)
	return u
}

func (u user) with(env ...string) user {
	u.env = slices.Concat(u.env, env)
	return u
}

type result struct {
	out, talk string
	code      int
}

func (u user) environment() []string {
	return append([]string{"HOME=" + u.home, "PATH=" + u.path("path") + ":/usr/sbin:/usr/bin:/sbin:/bin", "LAB=" + u.dir, "TERM=dumb"}, u.env...)
}

// start returns what form has said so far, and a function that waits for it.
func (u user) start(args ...string) (*syncBuffer, func() result) {
	ctx, cancel := context.WithTimeout(context.Background(), patience(u.t))
	cmd := u.command(ctx, append([]string{"/usr/bin/env", "--chdir", cmp.Or(u.folder, "/"), u.form}, args...)...)
	cmd.Env = u.environment()
	out, talk := &syncBuffer{}, &syncBuffer{}
	cmd.Stdout, cmd.Stderr = out, talk
	must(u.t, cmd.Start())
	return talk, func() result {
		defer cancel()
		_ = cmd.Wait() // the code tells
		return result{out.String(), talk.String(), cmd.ProcessState.ExitCode()}
	}
}

func (u user) run(args ...string) result {
	_, wait := u.start(args...)
	return wait()
}

// expect checks form's exit code, and that it says each of the texts.
func (u user) expect(code int, args []string, texts ...string) result {
	u.t.Helper()
	r := u.run(args...)
	if r.code != code {
		u.t.Fatalf("form %s: exit %d, want %d\n%s%s", strings.Join(args, " "), r.code, code, r.out, r.talk)
	}
	for _, text := range texts {
		if !strings.Contains(r.out+r.talk, text) {
			u.t.Errorf("form %s does not say %q:\n%s%s", strings.Join(args, " "), text, r.out, r.talk)
		}
	}
	return r
}

func (u user) must(args ...string) string {
	u.t.Helper()
	return strings.TrimSpace(u.expect(0, args).out)
}

func decode[T any](u user, args ...string) (v T) {
	u.t.Helper()
	must(u.t, json.Unmarshal([]byte(u.must(append([]string{"--json"}, args...)...)), &v))
	return v
}
