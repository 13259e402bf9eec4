//go:build e2e

package e2e

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/wgtest"
)

// fleet is a swarm of real formd processes on loopback, and one user with a separate home and no
// daemon.
type fleet struct {
	t      *testing.T
	bin    string
	dir    string
	ticket string
	env    []string // of form
	path   string   // PATH of formd
	nodes  []*member
	// templates lets the nodes make VM templates, as they do by default. For most packs that takes
	// more CPU time than a test's few boots, so in make test only TestE2ERestore has them.
	templates bool
}

// member is one formd.
type member struct {
	f    *fleet
	dir  string
	args []string
	peer string            // peer ID
	addr string            // multiaddr
	at   []string          // listen addresses, which a restart reuses
	ns   *wgtest.Namespace // nil means the test's namespace
	cmd  *exec.Cmd
	gone chan struct{} // closed when the process has ended
}

// requireEnv returns an environment variable that `make e2e` sets.
func requireEnv(t *testing.T, name string) string {
	v := os.Getenv(name)
	if v == "" {
		t.Fatalf("%s is not set: run make e2e", name)
	}
	return v
}

// newFleet starts n nodes with these flags. FORMATION_DRIVER=fake runs the test without VMs.
func newFleet(t *testing.T, n int, flags ...string) *fleet {
	return emptyFleet(t).startNodes(n, flags...)
}

func (f *fleet) startNodes(n int, flags ...string) *fleet {
	f.start(append([]string{"--accept", "any"}, flags...)...)
	f.ticket = strings.TrimSpace(f.as(f.nodes[0]).must("net", "invite", "--role", "node,owner"))
	for range n - 1 {
		f.start(append([]string{"--join", f.ticket, "--accept", "any"}, flags...)...)
	}
	return f
}

func emptyFleet(t *testing.T) *fleet {
	dir, err := os.MkdirTemp("", "form-e2e-") // a socket's path must be short
	if err == nil {
		err = os.Chmod(dir, 0o711) // an unprivileged user has a home inside
	}
	must(t, err)
	f := &fleet{t: t, bin: requireEnv(t, "FORMATION_BIN"), dir: dir, path: os.Getenv("PATH"), templates: testtier.All()}
	for _, kv := range os.Environ() {
		if !strings.HasPrefix(kv, "FORM_") && !strings.HasPrefix(kv, "XDG_") && !strings.HasPrefix(kv, "HOME=") {
			f.env = append(f.env, kv)
		}
	}
	f.env = append(f.env, "HOME="+f.home(), packer.MirrorsVariable+"="+noRegistry, "FORM_PASSWORD=correct-horse", "XDG_RUNTIME_DIR="+filepath.Join(dir, "run"))
	t.Cleanup(f.stop)
	return f
}

// step runs a subtest, which gets the fleet's failures. Steps build on each other, so a failure ends the test.
func (f *fleet) step(name string, do func(t *testing.T)) {
	t := f.t
	ok := t.Run(name, func(sub *testing.T) { f.t = sub; do(sub) })
	f.t = t
	if !ok {
		t.FailNow()
	}
}

// start adds a node and waits until it is ready.
func (f *fleet) start(args ...string) *member {
	f.t.Helper()
	return f.startIn(nil, args...)
}

func (f *fleet) startIn(ns *wgtest.Namespace, args ...string) *member {
	f.t.Helper()
	m := &member{f: f, dir: filepath.Join(f.dir, "n"+strconv.Itoa(len(f.nodes)+1)), args: args, ns: ns}
	f.nodes = append(f.nodes, m)
	must(f.t, os.MkdirAll(m.dir, 0o700))
	m.run()
	return m
}

// run starts a node's formd, for the first time or again.
func (m *member) run() {
	m.f.t.Helper()
	must(m.f.t, m.launch())
}

// launch is run, but returns an error if formd ends before it is ready.
func (m *member) launch() error {
	t := m.f.t
	t.Helper()
	args := []string{"run", "--data", filepath.Join(m.dir, "data"), "--api", "unix://" + m.socket(), "--web", "off",
		"--no-mdns", "--no-portmap", "--mesh", "off", "--stop-vms"}
	if len(m.at) == 0 {
		ip := "127.0.0.1"
		if m.ns != nil {
			ip = "0.0.0.0"
		}
		port := lastingPort(t)
		m.at = []string{"/ip4/" + ip + "/tcp/" + port, "/ip4/" + ip + "/udp/" + port + "/quic-v1"}
	}
	for _, a := range m.at {
		args = append(args, "--listen", a)
	}
	if !m.f.templates {
		args = append(args, "--vm-templates", "off")
	}
	if d := os.Getenv("FORMATION_DRIVER"); d != "" {
		args = append(args, "--vm-driver", d)
	}
	argv := slices.Concat([]string{filepath.Join(m.f.bin, "formd")}, args, m.args)
	m.cmd = exec.Command(argv[0], argv[1:]...)
	if m.ns != nil { // ip execs its command, so the process is formd
		m.cmd = m.ns.Command(context.Background(), append(wgtest.HideControlSockets(), argv...)...)
	}
	m.cmd.Env = append(os.Environ(), "PATH="+m.f.path)
	m.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	log, err := os.OpenFile(filepath.Join(m.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	m.cmd.Stderr = log
	out, err := m.cmd.StdoutPipe()
	must(t, err)
	must(t, m.cmd.Start())
	m.gone = make(chan struct{})
	ready := make(chan string, 1)
	go func() {
		defer close(m.gone)
		sc := bufio.NewScanner(out)
		for sc.Scan() {
			if strings.HasPrefix(sc.Text(), "ready ") {
				ready <- sc.Text()
			}
		}
		_ = m.cmd.Wait() // the test itself ends it
	}()
	select {
	case line := <-ready:
		for _, w := range strings.Fields(line) {
			if v, ok := strings.CutPrefix(w, "peer="); ok {
				m.peer = v
			}
			if v, ok := strings.CutPrefix(w, "listen="); ok {
				m.at = nil
				for _, a := range strings.Split(v, ",") {
					m.at = append(m.at, strings.TrimSuffix(a, "/p2p/"+m.peer))
				}
				m.addr, _, _ = strings.Cut(v, ",")
			}
		}
	case <-m.gone:
		return fmt.Errorf("formd of %s ended before it was ready:\n%s", m.dir, m.tail())
	case <-time.After(2 * time.Minute):
		t.Fatalf("formd of %s was not ready within 2 minutes:\n%s", m.dir, m.tail())
	}
	return nil
}

var portsTried atomic.Int32

// lastingPort returns a free port below those that Linux gives to outgoing connections. So none of them
// takes it while its node is down.
func lastingPort(t *testing.T) string {
	const first, count = 20_000, 12_000
	for range count {
		port := strconv.Itoa(first + (os.Getpid()*499+int(portsTried.Add(1)))%count)
		if l, err := net.Listen("tcp", "127.0.0.1:"+port); err == nil {
			must(t, l.Close())
			return port
		}
	}
	t.Fatal("no port is free")
	return ""
}

func (m *member) socket() string { return filepath.Join(m.dir, "s") }

func (m *member) tail() string {
	b, err := os.ReadFile(filepath.Join(m.dir, "log"))
	if err != nil {
		return err.Error()
	}
	return string(b[max(0, len(b)-4000):])
}

func (m *member) kill() {
	m.f.t.Helper()
	must(m.f.t, m.cmd.Process.Kill())
	<-m.gone
}

// crash kills all processes of a node: formd, its shims and their QEMUs.
func (m *member) crash() {
	m.f.t.Helper()
	for _, pid := range m.findProcesses("") {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
			m.f.t.Fatalf("kill %d: %v", pid, err)
		}
	}
	<-m.gone
	m.f.eventually(time.Minute, "all processes of the crashed node to end", func() error {
		if left := m.findProcesses(""); len(left) > 0 {
			return fmt.Errorf("still there: %v", left)
		}
		return nil
	})
}

// findProcesses returns the processes with word in their command line that name or have open a file
// in this node's folder. QEMU gets all its files as descriptors. Zombies have no command line.
func (m *member) findProcesses(word string) (pids []int) {
	entries, err := os.ReadDir("/proc")
	must(m.f.t, err)
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		// A process may exit at any point.
		line, err := os.ReadFile(filepath.Join("/proc", e.Name(), "cmdline"))
		if err != nil || len(line) == 0 || !bytes.Contains(line, []byte(word)) {
			continue
		}
		if bytes.Contains(line, []byte(m.dir+"/")) || hasOpenFileIn(e.Name(), m.dir+"/") {
			pids = append(pids, pid)
		}
	}
	return pids
}

// hasOpenFileIn reports whether a process has a file below dir open.
func hasOpenFileIn(pid, dir string) bool {
	fds, err := filepath.Glob(filepath.Join("/proc", pid, "fd", "*"))
	if err != nil {
		return false
	}
	for _, fd := range fds {
		if to, err := os.Readlink(fd); err == nil && strings.HasPrefix(to, dir) {
			return true
		}
	}
	return false
}

// stop ends the swarm and checks that no process is left.
func (f *fleet) stop() {
	f.endAgents()
	for _, m := range f.nodes {
		if m.cmd != nil && m.cmd.Process != nil {
			_ = m.cmd.Process.Signal(syscall.SIGTERM) // it may have ended
		}
	}
	for _, m := range f.nodes {
		select {
		case <-m.gone:
		case <-time.After(time.Minute):
			f.t.Errorf("%s did not exit within a minute:\n%s", m.dir, m.tail())
		}
		for _, pid := range m.findProcesses("") {
			f.t.Errorf("%s left process %d behind", m.dir, pid)
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
	if f.t.Failed() {
		for _, m := range f.nodes {
			f.t.Logf("%s (%s):\n%s", m.dir, m.peer, m.tail())
		}
		f.t.Logf("files kept for inspection in %s", f.dir)
		return
	}
	if err := os.RemoveAll(f.dir); err != nil {
		f.t.Error(err)
	}
}

func (f *fleet) endAgents() {
	agents := func() []int {
		var all []int
		for _, dir := range []string{f.home(), f.home() + "-nobody"} {
			all = append(all, (&member{f: f, dir: dir}).findProcesses("agent")...)
		}
		return all
	}
	for _, pid := range agents() {
		_ = syscall.Kill(pid, syscall.SIGTERM) // it may have ended
	}
	f.eventually(time.Minute, "agents to end", func() error {
		if left := agents(); len(left) > 0 {
			return fmt.Errorf("%v run", left)
		}
		return nil
	})
}

func (f *fleet) home() string { return filepath.Join(f.dir, "home") }

// user runs form with a certain environment and privileges.
type user struct {
	f     *fleet
	home  string
	form  string   // the program
	drop  []string // command prefix that drops privileges
	extra []string // environment
	stdin string
}

// as returns a user whose local daemon is m.
func (f *fleet) as(m *member) user {
	return f.user("FORM_API=unix://" + m.socket())
}

// via returns a user without a daemon who connects directly to m.
func (f *fleet) via(m *member) user {
	return f.user("FORM_PEER="+m.addr, "FORM_TICKET="+f.ticket)
}

func (f *fleet) user(env ...string) user {
	return user{f: f, home: f.home(), form: filepath.Join(f.bin, "form"), extra: env}
}

func (u user) with(stdin string) user { u.stdin = stdin; return u }

// command prepares a program to run as the user.
func (u user) command(ctx context.Context, args ...string) *exec.Cmd {
	argv := slices.Concat(u.drop, args)
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = slices.Concat(u.f.env, u.extra)
	return cmd
}

// run runs form and returns its output and exit code.
func (u user) run(args ...string) (stdout, stderr string, code int) {
	u.f.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Minute)
	defer cancel()
	cmd := u.command(ctx, append([]string{u.form}, args...)...)
	var out, talk bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(u.stdin), &out, &talk
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		u.f.t.Fatalf("form %v: %v", args, err)
	}
	return out.String(), talk.String(), cmd.ProcessState.ExitCode()
}

// must calls form, and fails the test if it fails.
func (u user) must(args ...string) string {
	u.f.t.Helper()
	out, talk, code := u.run(args...)
	if code != 0 {
		u.f.t.Fatalf("form %s: exit %d\n%s%s", strings.Join(args, " "), code, out, talk)
	}
	return out
}

// try calls form, and returns its failure.
func (u user) try(args ...string) error {
	u.f.t.Helper()
	if out, talk, code := u.run(args...); code != 0 {
		return fmt.Errorf("form %s: exit %d\n%s%s", strings.Join(args, " "), code, out, talk)
	}
	return nil
}

// setUp creates the user's kit and imports the base. The key has no password, because every command
// would spend most of its time on decrypting it.
func (u user) setUp() {
	u.f.t.Helper()
	u.must("kit", "init", "--yes", "--no-password", "--ticket", u.f.ticket)
	u.must("base", "import", requireEnv(u.f.t, "FORMATION_BASE"))
}

func lastLine(s string) string {
	lines := strings.Split(strings.TrimRight(s, "\n"), "\n")
	return lines[len(lines)-1]
}

func (u user) instance(name string) (i api.Instance) {
	u.f.t.Helper()
	must(u.f.t, json.Unmarshal([]byte(u.must("manage", "inspect", "--json", name)), &i))
	return i
}

// eventually polls check until it returns nil, and logs how long that took. Most checks run form, which would
// take much of the processor from the VM that they wait for. So it rests twice as long as a check has taken.
func (f *fleet) eventually(limit time.Duration, what string, check func() error) {
	f.t.Helper()
	begun, rest := time.Now(), time.Duration(0)
	testwait.UntilNil(f.t, limit, what, func() error {
		time.Sleep(rest)
		defer func(start time.Time) { rest = min(2*time.Since(start), 2*time.Second) }(time.Now())
		return check()
	})
	f.t.Logf("%s: after %.1f s", what, time.Since(begun).Seconds())
}

func (f *fleet) memberOf(peer string) *member {
	f.t.Helper()
	for _, m := range f.nodes {
		if m.peer == peer {
			return m
		}
	}
	f.t.Fatalf("no node %s", peer)
	return nil
}
