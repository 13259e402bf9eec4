package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ed25519"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/wg/wgtest"
)

// TestMain lets the test binary act as formd, so that tests can start and kill real processes.
func TestMain(m *testing.M) {
	if os.Getenv("FORMD_TEST_MAIN") == "1" || len(os.Args) == 3 && os.Args[1] == "vm" { // a shim has no environment
		os.Exit(Main(os.Args[1:], os.Stdout, os.Stderr))
	}
	os.Exit(m.Run())
}

// proc is one formd process.
type proc struct {
	t      *testing.T
	dir    string
	args   []string
	env    []string // added to the test's environment
	cmd    *exec.Cmd
	exited chan struct{}
	lines  chan string // of its stdout
	key    stmt.Key
	addrs  []string
	ready  string // the line that it printed
	stderr *lockedBuffer
	local  *api.Client       // over its unix socket
	ns     *wgtest.Namespace // its network namespace; nil means the test's
	wrap   []string          // a command prefix for starting it in ns
}

type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// quietArgs keep a node off everything but loopback and its own directory.
var quietArgs = []string{
	"--vm-driver", "fake", "--web", "off", "--no-mdns", "--no-portmap", "--mesh", "off",
	"--listen", "/ip4/127.0.0.1/tcp/0", "--listen", "/ip4/127.0.0.1/udp/0/quic-v1",
	"--memory", "4G", "--disk", "50G", "--cpus", "4",
}

// newProc prepares a node in its own directory, whose path is short enough for a socket. A test
// with real processes is a slow test.
func newProc(t *testing.T, args ...string) *proc {
	t.Helper()
	testtier.NeedSlow(t)
	dir, err := os.MkdirTemp("", "formd-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	p := &proc{t: t, dir: dir}
	p.args = append([]string{"run", "--data", filepath.Join(dir, "data"), "--api", "unix://" + p.socket()}, quietArgs...)
	p.args = append(p.args, args...)
	t.Cleanup(p.kill)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("stderr of %s:\n%s", p.key, p.stderr)
		}
	})
	return p
}

func (p *proc) socket() string { return filepath.Join(p.dir, "api.sock") }

// start runs the process and waits for its ready line.
func (p *proc) start() *proc {
	p.t.Helper()
	p.launch()
	select {
	case line := <-p.lines:
		p.parseReady(line)
	case <-p.exited:
		p.t.Fatalf("formd ended before it was ready:\n%s", p.stderr)
	case <-time.After(60 * time.Second):
		p.t.Fatalf("formd is not ready after 60 s:\n%s", p.stderr)
	}
	return p
}

// launch starts the process without waiting for it.
func (p *proc) launch() {
	p.t.Helper()
	p.cmd = exec.Command(os.Args[0], p.args...)
	if p.ns != nil { // ip executes the command in place, so the process is formd itself
		p.cmd = p.ns.Command(context.Background(), slices.Concat(p.wrap, []string{os.Args[0]}, p.args)...)
	}
	p.cmd.Env = append(os.Environ(), "FORMD_TEST_MAIN=1", "HOME="+p.dir, "XDG_CONFIG_HOME="+p.dir, "GOCOVERDIR="+p.dir)
	p.cmd.Env = append(p.cmd.Env, p.env...)
	stderr := &lockedBuffer{}
	p.stderr, p.cmd.Stderr = stderr, stderr
	out, err := p.cmd.StdoutPipe()
	if err != nil {
		p.t.Fatal(err)
	}
	if err := p.cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	p.exited = make(chan struct{})
	lines := make(chan string, 16)
	p.lines = lines
	go func() {
		defer close(p.exited)
		for sc := bufio.NewScanner(out); sc.Scan(); {
			lines <- sc.Text()
		}
		_ = p.cmd.Wait() // the exit state is in ProcessState
		// A process that is killed has no exit code that would tell of a race.
		if _, report, found := strings.Cut(stderr.String(), "WARNING: DATA RACE"); found {
			p.t.Errorf("formd has a data race:%.6000s", report)
		}
	}()
	p.local = api.NewClient(api.UnixDialer(p.socket()))
	p.t.Cleanup(p.local.Close)
}

func (p *proc) parseReady(line string) {
	p.t.Helper()
	p.ready = line
	fields := strings.Fields(line)
	if len(fields) < 4 || fields[0] != "ready" {
		p.t.Fatalf("ready line %q", line)
	}
	value := func(i int, key string) string {
		v, ok := strings.CutPrefix(fields[i], key+"=")
		if !ok {
			p.t.Fatalf("ready line %q: field %d is not %s=", line, i, key)
		}
		return v
	}
	var err error
	if p.key, err = stmt.ParseKey(value(1, "peer")); err != nil {
		p.t.Fatal(err)
	}
	if got := value(2, "api"); got != p.socket() {
		p.t.Fatalf("api=%s, want %s", got, p.socket())
	}
	p.addrs = strings.Split(value(3, "listen"), ",")
}

// kill ends the process as a crash would.
func (p *proc) kill() {
	if p.exited != nil {
		_ = p.cmd.Process.Kill() // it may be gone already
		<-p.exited
	}
}

// terminate sends SIGTERM and returns the exit code.
func (p *proc) terminate() int {
	p.t.Helper()
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		p.t.Fatal(err)
	}
	select {
	case <-p.exited:
	case <-time.After(30 * time.Second):
		p.t.Fatalf("formd did not exit within 30 s of SIGTERM:\n%s", p.stderr)
	}
	return p.cmd.ProcessState.ExitCode()
}

// ticket returns the ticket that the first start wrote.
func (p *proc) ticket() string {
	p.t.Helper()
	ticket, err := os.ReadFile(filepath.Join(p.dir, "data", "ticket"))
	if err != nil {
		p.t.Fatal(err)
	}
	return strings.TrimSpace(string(ticket))
}

// client acts like form: it has an owner's key, a temporary libp2p identity and its own store.
type client struct {
	t     *testing.T
	owner ed25519.PrivateKey
	key   ed25519.PrivateKey
	// actsFor is set if owner is a limited key of that owner.
	actsFor stmt.Key
	net     stmt.NetworkID
	node    *p2p.Node
	store   *store.Store
}

func newClient(t *testing.T, network stmt.NetworkID) *client {
	t.Helper()
	c := &client{t: t, owner: nodetest.NewKey(t), key: nodetest.NewKey(t), net: network}
	var err error
	if c.store, err = store.Open(store.Config{Dir: t.TempDir()}); err != nil {
		t.Fatal(err)
	}
	c.node, err = p2p.New(p2p.Config{
		Key: c.key, Network: network.String(), ClientOnly: true, Blocks: c.store.Blocks(), Source: c.store.Source(), Admission: c,
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- c.node.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("client: %v", err)
		}
		c.store.Close()
	})
	<-c.node.Ready()
	return c
}

// Hello presents the owner's session.
func (c *client) Hello(to peer.ID) ([]byte, error) {
	server, err := stmt.KeyOfPeerID(string(to))
	if err != nil {
		return nil, err
	}
	s, err := stmt.SignSession(c.owner, c.net, stmt.SessionBody{
		Client: stmt.KeyOf(c.key), Server: server, Expires: time.Now().Add(time.Hour).Unix(), Owner: c.actsFor,
	})
	if err != nil {
		return nil, err
	}
	return stmt.EncodeHello(stmt.Hello{Session: s})
}

// Admit accepts every peer.
func (c *client) Admit(context.Context, peer.ID, []byte) (bool, error) { return false, nil }

func (c *client) Gone(peer.ID) {}

// to connects to a node and returns its API.
func (c *client) to(p *proc) *api.Client {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	id, err := c.node.Connect(ctx, p.addrs[0])
	if err != nil {
		c.t.Fatalf("connect to %s: %v", p.key, err)
	}
	out := api.NewClient(func(ctx context.Context) (net.Conn, error) { return c.node.Open(ctx, id, api.Proto) })
	c.t.Cleanup(out.Close)
	return out
}

// get sends an HTTP request to a guest's port over proxy/1 and returns the whole response.
func (c *client) get(p *proc, instance string, slot, port int) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	s, err := c.node.Open(ctx, peer.ID(p.key.PeerID()), api.ProtoProxy)
	if err != nil {
		return "", err
	}
	defer s.Close()
	if err := s.SetDeadline(time.Now().Add(10 * time.Second)); err != nil {
		return "", err
	}
	if err := api.WriteHeader(s, api.ProxyRequest{Instance: instance, Slot: slot, Port: port}); err != nil {
		return "", err
	}
	var reply api.StreamReply
	if err := api.ReadHeader(s, &reply); err != nil {
		return "", err
	}
	if err := reply.Err(); err != nil {
		return "", err
	}
	if _, err := io.WriteString(s, "GET / HTTP/1.0\r\nHost: x\r\n\r\n"); err != nil {
		return "", err
	}
	b, err := io.ReadAll(s)
	return string(b), err
}

// pack stores a tiny base and a pack on it. The fake driver never opens the images.
func (c *client) pack(salt string) cid.Cid {
	c.t.Helper()
	ctx := context.Background()
	image := func(kind, format string) rootnode.Entry {
		path := filepath.Join(c.t.TempDir(), kind)
		content := bytes.Repeat([]byte(kind+salt), 20_000)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			c.t.Fatal(err)
		}
		e, err := c.store.AddImage(ctx, path, kind, format)
		if err != nil {
			c.t.Fatal(err)
		}
		return e
	}
	base, err := c.store.PutBase(ctx, rootnode.Base{
		Name: "test:1", Kernel: image("kernel", "vmlinuz"), Initrd: image("initrd", "cpio"),
		Modules: image("modules", "squashfs"), Rootfs: image("rootfs", "squashfs"),
	}, c.owner)
	if err != nil {
		c.t.Fatal(err)
	}
	id, err := c.store.PutPack(ctx, rootnode.Root{
		Name: "web", Base: base, Layers: []rootnode.Entry{image("layer", "squashfs")},
		Run: rootnode.RunConfig{VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30, Entrypoint: []string{"/bin/true"}},
	}, c.owner)
	if err != nil {
		c.t.Fatal(err)
	}
	return id
}

// swarm starts a private network of n nodes that accept every owner and take over quickly.
func swarm(t *testing.T, n int, args ...string) []*proc {
	t.Helper()
	first := newProc(t, append([]string{"--accept", "any", "--takeover-delay", "1s"}, args...)...).start()
	procs := []*proc{first}
	for range n - 1 {
		procs = append(procs, newProc(t, append([]string{"--join", first.ticket(), "--takeover-delay", "1s"}, args...)...).start())
	}
	for _, p := range procs {
		p.waitForNodes(30*time.Second, n)
	}
	return procs
}

func (p *proc) describe() api.Self {
	p.t.Helper()
	self, err := p.local.Node(p.t.Context())
	if err != nil {
		p.t.Fatal(err)
	}
	return self
}

func (p *proc) createInvite(r api.InviteRequest) api.Invite {
	p.t.Helper()
	invite, err := p.local.Invite(p.t.Context(), r)
	if err != nil {
		p.t.Fatal(err)
	}
	return invite
}

// waitForNodes waits until p knows exactly n nodes.
func (p *proc) waitForNodes(limit time.Duration, n int) {
	p.t.Helper()
	testwait.UntilNil(p.t, limit, "nodes meet", func() error {
		if nodes, err := p.local.Nodes(p.t.Context()); err != nil || len(nodes) != n {
			return fmt.Errorf("%s knows %d nodes, want %d (%v)", p.key, len(nodes), n, err)
		}
		return nil
	})
}
