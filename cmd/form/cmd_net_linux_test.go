package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg/wgtest"
)

// testNode describes a node in its own network namespace.
type testNode struct {
	Peer    string     // its multiaddr
	Guest   netip.Addr // which answers HTTP on port 80
	Guest4  netip.Addr // the guest's IPv4 address
	Owner   stmt.Key
	KeyFile string
}

// TestHelperNode is not a test. It runs a node for the tests in namespaces, until its standard
// input closes.
func TestHelperNode(t *testing.T) {
	ip := os.Getenv("FORM_TEST_NODE")
	if ip == "" {
		t.Skip("make check runs this helper inside other tests")
	}
	h := newHome(t)
	h.daemon.ip = ip
	g := h.hostOnMesh(h.addInstance(appspec.Spec{Name: "hello", Replicas: 1}))
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "hello over the mesh") // the client checks it
	})}
	var serving sync.WaitGroup
	for _, a := range []netip.Addr{g.address, g.address4} {
		l, err := g.Net.ListenTCPAddrPort(netip.AddrPortFrom(a, 80))
		must(t, err)
		serving.Go(func() { _ = srv.Serve(l) }) // ends with Close
	}
	b, err := json.Marshal(testNode{Peer: h.daemon.addrs[0], Guest: g.address, Guest4: g.address4, Owner: stmt.KeyOf(h.owner), KeyFile: os.Getenv("FORM_KEY_FILE")})
	must(t, err)
	fmt.Printf("node %s\n", b)
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		t.Error(err)
	}
	_ = srv.Close()
	serving.Wait()
}

// laptop is a machine in its own namespace, linked directly to a node with a guest on the mesh.
type laptop struct {
	t    *testing.T
	ns   *wgtest.Namespace
	node testNode
	env  []string
}

func newLaptop(t *testing.T) *laptop {
	far, near := wgtest.NewNamespace(t, "node"), wgtest.NewNamespace(t, "laptop")
	wgtest.Link(far, "eth0", "10.9.0.1/24", near, "eth0", "10.9.0.2/24")
	l := &laptop{t: t, ns: near}
	self, err := os.Executable()
	must(t, err)
	cmd := far.Command(context.Background(), self, "-test.run", "^TestHelperNode$")
	cmd.Env = append(os.Environ(), "FORM_TEST_NODE=10.9.0.1")
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	cmd.Stderr = os.Stderr
	must(t, cmd.Start())
	t.Cleanup(func() {
		in.Close()
		if err := cmd.Wait(); err != nil {
			t.Error("the node: ", err)
		}
	})
	r := bufio.NewReader(out)
	line, err := r.ReadString('\n')
	text, ok := strings.CutPrefix(line, "node ")
	if err == nil && ok {
		err = json.Unmarshal([]byte(text), &l.node)
	}
	if err != nil || !ok {
		t.Fatalf("the helper node printed %q, %v; want its description", line, err)
	}
	go func() { _, _ = io.Copy(io.Discard, r) }() // the output of go test
	home := t.TempDir()
	must(t, kit.Save(kit.Dir{Config: filepath.Join(home, ".config", "form")}, kit.Config{Owner: l.node.Owner.String(), KeyFile: l.node.KeyFile}))
	l.env = append(slices.DeleteFunc(os.Environ(), func(kv string) bool {
		return strings.HasPrefix(kv, "FORM_") || strings.HasPrefix(kv, "XDG_") || strings.HasPrefix(kv, "HOME=")
	}), "FORM_TEST_MAIN=1", "HOME="+home, "FORM_PEER="+l.node.Peer)
	return l
}

// form prepares a run of form on the laptop.
func (l *laptop) form(ctx context.Context, args ...string) *exec.Cmd {
	l.t.Helper()
	self, err := os.Executable()
	must(l.t, err)
	cmd := l.ns.Command(ctx, append([]string{self}, args...)...)
	cmd.Env = l.env
	return cmd
}

// must runs form and returns its output.
func (l *laptop) must(args ...string) string {
	l.t.Helper()
	var talk strings.Builder
	cmd := l.form(l.t.Context(), args...)
	cmd.Stderr = &talk
	out, err := cmd.Output()
	if err != nil {
		l.t.Fatalf("form %v: %v\n%s", args, err, &talk)
	}
	return string(out)
}

func (l *laptop) fetchPage(host string) {
	l.t.Helper()
	if got := l.ns.Run("curl", "-gsS", "--max-time", "20", "http://"+host+"/"); got != "hello over the mesh" {
		l.t.Errorf("curl %s: %q", host, got)
	}
}

// An unprivileged user on a machine without a daemon reaches a guest over the mesh.
func TestMeshWithoutRights(t *testing.T) {
	l := newLaptop(t)
	if _, err := exec.LookPath("setpriv"); err != nil {
		t.Skip("not installed: setpriv")
	}
	dir := shortDir(t)
	program, home := filepath.Join(dir, "form"), filepath.Join(dir, "home")
	self, err := os.Executable()
	must(t, err)
	l.ns.Run("cp", self, program)
	key, err := keystore.Load(l.node.KeyFile, nil)
	must(t, err)
	config := kit.Dir{Config: filepath.Join(home, ".config", "form")}
	must(t, kit.Save(config, kit.Config{Owner: l.node.Owner.String(), KeyFile: "key.pem"}))
	must(t, keystore.Save(filepath.Join(config.Config, "key.pem"), key, nil))
	l.ns.Run("chown", "-R", "65534:65534", home)
	form := func(args ...string) string {
		cmd := l.ns.Command(t.Context(), append([]string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--no-new-privs", "--bounding-set=-all", program}, args...)...)
		cmd.Env = append(slices.Clone(l.env), "HOME="+home, "XDG_RUNTIME_DIR="+filepath.Join(home, "run"))
		cmd.Stdin = strings.NewReader("GET / HTTP/1.0\r\n\r\n")
		var talk strings.Builder
		cmd.Stderr = &talk
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("form %v: %v\n%s", args, err, &talk)
		}
		return string(out)
	}
	for range 2 {
		begun := time.Now()
		if out := form("proxy", "--via", "mesh", "hello."+testSettings.Zone, "80"); !strings.HasSuffix(out, "hello over the mesh") {
			t.Errorf("the guest replied %q, want its greeting", out)
		}
		t.Logf("connecting took %s (the first connection also starts the agent)", time.Since(begun))
	}
	var s meshagent.Status
	if err := json.Unmarshal([]byte(form("net", "agent", "status", "--json")), &s); err != nil || len(s.Peers) != 1 || s.Peers[0].Handshake == nil {
		t.Fatalf("status %+v, %v", s, err)
	}
	t.Logf("the agent's resident memory: %s", residentMemory(t, s.PID))
	form("net", "agent", "stop")
}

// shortDir returns a folder that other users may enter, with a path short enough for sockets.
func shortDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "form-")
	if err == nil {
		err = os.Chmod(dir, 0o755)
	}
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// The output of form net config is enough for wg-quick and a standard WireGuard, here the reference
// implementation in user space.
func TestNetConfigForStandardClients(t *testing.T) {
	l := newLaptop(t)
	for _, tool := range []string{"wg-quick", "wg", "curl"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip("not installed: ", tool)
		}
	}
	text := l.must("net", "config", "--device", "phone")
	name := fmt.Sprintf("fc%d", os.Getpid())
	quick := wgtest.NewQuick(t, l.ns, name, text)
	quick("up")
	l.fetchPage("[" + l.node.Guest.String() + "]")
	l.fetchPage(l.node.Guest4.String())
	if shown := l.ns.Run("wg", "show", name, "latest-handshakes"); strings.HasSuffix(strings.TrimSpace(shown), "\t0") {
		t.Errorf("no handshake: %s", shown)
	}
	quick("down")
	peers := l.must("net", "config", "--peers", "phone")
	if !strings.HasSuffix(text, peers) || strings.Contains(peers, "PrivateKey") || !strings.HasPrefix(peers, "\n# hello/0\n[Peer]\n") {
		t.Errorf("net config --peers printed:\n%s\nwant only the peers of this configuration:\n%s", peers, text)
	}
	rotated := l.must("net", "config", "--rotate", "phone")
	if strings.Contains(rotated, secretOf(text)) || addressOf(rotated) != addressOf(text) || !strings.HasSuffix(rotated, peers) {
		t.Errorf("--rotate should change only the key; after:\n%s\nbefore:\n%s", rotated, text)
	}
	quick = wgtest.NewQuick(t, l.ns, name, rotated)
	quick("up")
	l.fetchPage("[" + l.node.Guest.String() + "]")
	quick("down")
	var devices []deviceRow
	if err := json.Unmarshal([]byte(l.must("key", "device", "ls", "--json")), &devices); err != nil || len(devices) != 1 || devices[0].Name != "phone" || devices[0].This {
		t.Errorf("devices %+v, %v", devices, err)
	}
}

func secretOf(conf string) string  { return lineOf(conf, "PrivateKey = ") }
func addressOf(conf string) string { return lineOf(conf, "Address = ") }

func lineOf(conf, key string) string {
	_, rest, _ := strings.Cut(conf, key)
	line, _, _ := strings.Cut(rest, "\n")
	return line
}

// form net join gives every program access to the mesh, by address and by name. form net leave
// undoes all of it.
func TestNetJoin(t *testing.T) {
	l := newLaptop(t)
	for _, detach := range []bool{false, true} {
		name := fmt.Sprintf("fj%d", os.Getpid())
		args := []string{"net", "join", "--interface", name, "--no-dns"}
		ended := make(chan error, 1)
		if detach {
			if out := l.must(append(args, "--detach")...); !strings.Contains(out, "joined: interface "+name) {
				t.Errorf("join says %q", out)
			}
			close(ended)
		} else {
			l.startJoin(args, ended)
		}
		l.fetchPage("[" + l.node.Guest.String() + "]")
		l.fetchPage(l.node.Guest4.String())
		if shown := l.ns.Run("wg", "show", name, "latest-handshakes"); strings.HasSuffix(strings.TrimSpace(shown), "\t0") {
			t.Errorf("no handshake: %s", shown)
		}
		own := strings.Fields(l.ns.Run("ip", "-6", "-brief", "address", "show", "dev", name))
		if len(own) < 3 {
			t.Fatalf("the interface has no address: %v", own)
		}
		server, _, _ := strings.Cut(own[2], "/")
		for _, host := range []string{"hello", "0.hello", "hello." + names.Label(l.node.Owner)} {
			got := l.ns.Run("dig", "+short", "+time=5", "@"+server, host+"."+testSettings.Zone, "AAAA")
			if strings.TrimSpace(got) != l.node.Guest.String() {
				t.Errorf("%s is %q, want %s", host, got, l.node.Guest)
			}
			if got := l.ns.Run("dig", "+short", "+time=5", "@"+server, host+"."+testSettings.Zone, "A"); strings.TrimSpace(got) != l.node.Guest4.String() {
				t.Errorf("%s has the IPv4 address %q, want %s", host, got, l.node.Guest4)
			}
		}
		if out := l.must("net", "leave"); out != "left\n" {
			t.Errorf("leave says %q", out)
		}
		if err := <-ended; err != nil {
			t.Errorf("net join failed: %v", err)
		}
		if links := l.ns.Run("ip", "-brief", "link"); strings.Contains(links, name) {
			t.Errorf("the interface remains after net leave: %s", links)
		}
		if routes := l.ns.Run("ip", "-6", "route"); strings.Contains(routes, name) {
			t.Errorf("routes remain after net leave: %s", routes)
		}
	}
	cmd := l.form(t.Context(), "net", "leave")
	err := cmd.Run()
	if cmd.ProcessState.ExitCode() != api.ExitNotFound {
		t.Errorf("leaving again: %v", err)
	}
}

// startJoin starts form net join and waits until it has joined. ended receives its result.
func (l *laptop) startJoin(args []string, ended chan<- error) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	l.t.Cleanup(cancel)
	cmd := l.form(ctx, args...)
	var talk strings.Builder
	cmd.Stderr = &talk
	out, err := cmd.StdoutPipe()
	must(l.t, err)
	must(l.t, cmd.Start())
	r := bufio.NewReader(out)
	line, err := r.ReadString('\n')
	if err != nil || !strings.HasPrefix(line, "joined: ") {
		_ = cmd.Wait()
		l.t.Fatalf("join says %q, %v\n%s", line, err, &talk)
	}
	go func() {
		_, _ = io.Copy(io.Discard, r)
		ended <- cmd.Wait()
	}()
}
