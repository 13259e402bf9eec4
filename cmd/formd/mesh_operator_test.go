package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/wgtest"
)

// user is a person with form and a key, in a network namespace.
type user struct {
	t     *testing.T
	ns    *wgtest.Namespace
	form  string // the program
	owner stmt.Key
	env   []string
}

func newUser(t *testing.T, ns *wgtest.Namespace) *user {
	t.Helper()
	dir := t.TempDir()
	u := &user{t: t, ns: ns, form: filepath.Join(dir, "form")}
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", u.form, "github.com/formthefog/formation/cmd/form").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	key := nodetest.NewKey(t)
	u.owner = stmt.KeyOf(key)
	file := filepath.Join(dir, "owner.pem")
	if err := keystore.Save(file, key, nil); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Join(dir, "config", "form"), 0o700); err != nil {
		t.Fatal(err)
	}
	u.env = append(os.Environ(), "HOME="+dir, "XDG_CONFIG_HOME="+filepath.Join(dir, "config"), "XDG_CACHE_HOME="+filepath.Join(dir, "cache"), "FORM_KEY_FILE="+file)
	return u
}

// useNode points form to a node.
func (u *user) useNode(p *proc, ip string) {
	for _, a := range p.addrs {
		if rest, ok := strings.CutPrefix(a, "/ip4/"+ip+"/tcp/"); ok {
			u.env = append(u.env, "FORM_PEER=/ip4/"+ip+"/tcp/"+rest)
		}
	}
}

// mustRun runs form and returns its output.
func (u *user) mustRun(args ...string) string {
	u.t.Helper()
	cmd := u.ns.Command(context.Background(), append([]string{u.form}, args...)...)
	cmd.Env = u.env
	var talk strings.Builder
	cmd.Stderr = &talk
	out, err := cmd.Output()
	if err != nil {
		u.t.Fatalf("form %v: %v\n%s", args, err, &talk)
	}
	return string(out)
}

// joinMesh gives the user's host a mesh interface until the test ends.
func (u *user) joinMesh() (iface string, address netip.Addr) {
	u.t.Helper()
	iface = fmt.Sprintf("fo%d", os.Getpid())
	out := u.mustRun("net", "join", "--interface", iface, "--no-dns", "--detach")
	u.t.Cleanup(func() { u.mustRun("net", "leave") })
	address, err := netip.ParseAddr(strings.TrimSpace(out[strings.LastIndex(out, " ")+1:]))
	if err != nil {
		u.t.Fatalf("join says %q", out)
	}
	return iface, address
}

// A node and its operator's devices become peers only after both sides have confirmed.
func TestOperatorReachesItsNode(t *testing.T) {
	t.Parallel()
	a, b, c := wgtest.NewNamespace(t, "a"), wgtest.NewNamespace(t, "b"), wgtest.NewNamespace(t, "c")
	wgtest.Link(a, "lan", "192.168.7.1/24", b, "lan", "192.168.7.2/24")
	wgtest.Link(a, "side", "192.168.8.1/24", c, "side", "192.168.8.2/24")
	u := newUser(t, b)
	mine := newProcIn(t, a, "--accept", "any", "--operator", u.owner.String()).start()
	hostile := newProcIn(t, c, "--join", mine.ticket(), "--operator", u.owner.String()).start()
	u.useNode(mine, "192.168.7.1")
	testwait.UntilNil(t, 20*time.Second, "both nodes", func() error {
		if nodes, err := mine.local.Nodes(t.Context()); err != nil || len(nodes) != 2 || len(nodes[0].Operators) != 1 || len(nodes[1].Operators) != 1 {
			return fmt.Errorf("%+v, %v", nodes, err)
		}
		return nil
	})
	iface, address := u.joinMesh()
	peers := func(ns *wgtest.Namespace, iface string) int {
		return len(strings.Fields(ns.Run("wg", "show", iface, "peers")))
	}
	if n := peers(b, iface); n != 0 {
		t.Errorf("%d nodes became peers without the owner's confirmation", n)
	}
	u.mustRun("node", "operator", mine.key.String())
	began := time.Now()
	ping := func(to netip.Addr) error {
		out, err := b.Output(t.Context(), "ping", "-n", "-c", "1", "-W", "1", to.String())
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	testwait.UntilNil(t, 40*time.Second, "a ping of the node", func() error { return ping(mine.mesh6()) })
	t.Logf("first ping %s after the owner confirmed", time.Since(began).Round(time.Millisecond))
	name := names.Label(mine.key) + "." + names.Nodes + "." + names.Zone
	testwait.UntilNil(t, 20*time.Second, "the node's name resolves", func() error {
		out, err := b.Output(t.Context(), "dig", "@"+address.String(), "+short", "+time=2", "+tries=1", "AAAA", name)
		if err == nil && strings.TrimSpace(out) != mine.mesh6().String() {
			err = fmt.Errorf("%s is %q", name, out)
		}
		return err
	})
	if n := peers(b, iface); n != 1 {
		t.Errorf("the device has %d peers, want only its owner's node", n)
	}
	if m, err := mine.local.Mesh(t.Context()); err != nil || len(m.Peers) != 1 || m.Peers[0].Kind != "device" || m.Peers[0].Handshake == nil {
		t.Errorf("the node's peers are %+v, %v; want one device with a handshake", m.Peers, err)
	}
	if m, err := hostile.local.Mesh(t.Context()); err != nil || len(m.Peers) != 0 {
		t.Errorf("the hostile node's peers are %+v, %v; want none", m.Peers, err)
	}
}
