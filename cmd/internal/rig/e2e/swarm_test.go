//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/internal/lists"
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
	*rig.Node // the last run; nil before the first
	f         *fleet
	dir       string
	args      []string
	peer      string            // peer ID
	addr      string            // multiaddr
	at        []string          // listen addresses, which a restart reuses
	ns        *wgtest.Namespace // nil means the test's namespace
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
	f.env = append(rig.OwnerEnv(f.home()), packer.MirrorsVariable+"="+noRegistry, "FORM_PASSWORD=correct-horse", "XDG_RUNTIME_DIR="+filepath.Join(dir, "run"))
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
	if len(m.at) == 0 {
		ip := "127.0.0.1"
		if m.ns != nil {
			ip = "0.0.0.0"
		}
		m.at = rig.ListenAt(ip, lastingPort(t))
	}
	flags := []string{"--stop-vms"}
	if !m.f.templates {
		flags = append(flags, "--vm-templates", "off")
	}
	if d := os.Getenv("FORMATION_DRIVER"); d != "" {
		flags = append(flags, "--vm-driver", d)
	}
	node, err := rig.StartNode(rig.NodeConfig{
		Program: filepath.Join(m.f.bin, "formd"), Data: filepath.Join(m.dir, "data"), Socket: m.socket(), Log: filepath.Join(m.dir, "log"),
		Listen: m.at, Flags: append(flags, m.args...), Command: m.command,
	})
	if errors.Is(err, rig.ErrEnded) {
		return err
	}
	must(t, err)
	m.Node, m.peer, m.addr = node, node.Peer, node.Addrs[0]
	m.at = lists.Map(node.Addrs, func(a string) string { return strings.TrimSuffix(a, "/p2p/"+node.Peer) })
	return nil
}

func (m *member) command(argv ...string) *exec.Cmd {
	cmd := exec.Command(argv[0], argv[1:]...)
	if m.ns != nil { // ip execs its command, so the process is formd
		cmd = m.ns.Command(context.Background(), append(wgtest.HideControlSockets(), argv...)...)
	}
	cmd.Env = append(os.Environ(), "PATH="+m.f.path)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

func lastingPort(t *testing.T) string {
	port, err := rig.FindLastingPort()
	must(t, err)
	return port
}

func (m *member) socket() string { return filepath.Join(m.dir, "s") }

func (m *member) tail() string { return rig.LogTail(filepath.Join(m.dir, "log")) }

func (m *member) kill() {
	m.f.t.Helper()
	must(m.f.t, m.End(syscall.SIGKILL))
}

// crash kills all processes of a node: formd, its shims and their QEMUs.
func (m *member) crash() {
	m.f.t.Helper()
	must(m.f.t, m.Crash(m.dir))
	m.f.eventually(time.Minute, "all processes of the crashed node to end", func() error {
		if left := m.findProcesses(""); len(left) > 0 {
			return fmt.Errorf("still there: %v", left)
		}
		return nil
	})
}

func (m *member) findProcesses(word string) []int { return m.f.findProcesses(m.dir, word) }

func (f *fleet) findProcesses(dir, word string) []int {
	pids, err := rig.FindProcesses(dir, word)
	must(f.t, err)
	return pids
}

// stop ends the swarm and checks that no process is left.
func (f *fleet) stop() {
	f.endAgents()
	started := lists.Filter(f.nodes, func(m *member) bool { return m.Node != nil })
	for _, m := range started {
		_ = m.Process.Signal(syscall.SIGTERM) // it may have ended
	}
	for _, m := range started {
		select {
		case <-m.Gone:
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
			all = append(all, f.findProcesses(dir, "agent")...)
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

func (u user) runForm(args ...string) rig.Result {
	u.f.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 15*time.Minute)
	defer cancel()
	cmd := u.command(ctx, append([]string{u.form}, args...)...)
	cmd.Stdin = strings.NewReader(u.stdin)
	result, err := rig.Run(cmd)
	must(u.f.t, err)
	return result
}

// run runs form and returns its output and exit code.
func (u user) run(args ...string) (stdout, stderr string, code int) {
	u.f.t.Helper()
	r := u.runForm(args...)
	return r.Stdout, r.Stderr, r.Code
}

// must calls form, and fails the test if it fails.
func (u user) must(args ...string) string {
	u.f.t.Helper()
	r := u.runForm(args...)
	must(u.f.t, r.Failure())
	return r.Stdout
}

// try calls form, and returns its failure.
func (u user) try(args ...string) error {
	u.f.t.Helper()
	return u.runForm(args...).Failure()
}

// setUp creates the user's kit and imports the base.
func (u user) setUp() {
	u.f.t.Helper()
	must(u.f.t, rig.SetUpOwner(u.try, requireEnv(u.f.t, "FORMATION_BASE"), "--ticket", u.f.ticket))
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
