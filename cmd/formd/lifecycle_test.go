package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/p2p"
)

// command runs one command line in this process.
func command(args ...string) (code int, stdout, stderr string) {
	var out, errs bytes.Buffer
	code = Main(args, &out, &errs)
	return code, out.String(), errs.String()
}

func TestCommandLine(t *testing.T) {
	good, bad := filepath.Join(t.TempDir(), "good.toml"), filepath.Join(t.TempDir(), "bad.toml")
	refused, none := filepath.Join(t.TempDir(), "refused.toml"), filepath.Join(t.TempDir(), "none")
	for path, text := range map[string]string{
		good: "region = \"x\"\n", bad: "colour = 1\n", refused: "vm-net = \"tap\"\nbootstrap = [\"/ip4/192.0.2.1/tcp/1\"]\n",
	} {
		nodetest.WriteFile(t, path, []byte(text), 0o600)
	}
	for _, tc := range []struct {
		args           []string
		code           int
		stdout, stderr string // contained
	}{
		{[]string{"version"}, api.ExitOK, "formd ", ""},
		{[]string{"version", "--json"}, api.ExitOK, `"version":"`, ""},
		{[]string{"config", "check", good}, api.ExitOK, good + ": ok", ""},
		{[]string{"config", "check", bad}, api.ExitUsage, "", bad + ":1:1: unknown key"},
		{[]string{"config", "check", good + "x"}, api.ExitNotFound, "", "does not exist"},
		{[]string{"run", "--config", good + "x"}, api.ExitNotFound, "", "does not exist"},
		{[]string{"config", "check", refused}, api.ExitUsage, "", "vm-net: "},
		{[]string{"config", "check", refused}, api.ExitUsage, "", "bootstrap: "},
		{[]string{"run", "--config", refused}, api.ExitUsage, "", "vm-net: "},
		{[]string{"run", "--data", none, "--listen", "/ip4/127.0.0.1"}, api.ExitUsage, "", "listen: "},
		{[]string{"run", "--data", none, "--join", "form1nonsense"}, api.ExitUsage, "", "join: "},
		{[]string{"run", "--no-such-flag"}, api.ExitUsage, "", "unknown flag"},
		{[]string{"run", "extra"}, api.ExitUsage, "", "unexpected argument"},
		{[]string{"run", "--config", bad}, api.ExitUsage, "", "unknown key"},
		{[]string{"run", "--accel", "xen"}, api.ExitUsage, "", "accel"},
		{[]string{"run", "--memory", "lots"}, api.ExitUsage, "", "memory"},
		{[]string{"run", "--data", t.TempDir(), "--join", "form1nonsense"}, api.ExitUsage, "", "hint: "},
		{[]string{"run", "--data", t.TempDir(), "--vm-net", "bridge", "--bridge", "formd-no-bridge"}, api.ExitUsage, "", "this machine has no bridge formd-no-bridge\nhint: use --bridge to choose an existing bridge, or create this one: "},
		{[]string{"run", "--data", t.TempDir(), "--mesh", "tap"}, api.ExitUsage, "", "mesh"},
		{[]string{"frobnicate"}, api.ExitUsage, "", "frobnicate"},
		{[]string{"rnu"}, api.ExitUsage, "", "hint: did you mean: formd run"},
		{[]string{"config"}, api.ExitUsage, "", "formd config needs a subcommand: check"},
		{[]string{"config", "chek", good}, api.ExitUsage, "", "hint: did you mean: formd config check"},
		{[]string{"help", "nosuch"}, api.ExitUsage, "", `unknown command "nosuch" for "formd"`},
		{[]string{"completion", "nosuch"}, api.ExitUsage, "", `unknown command "nosuch" for "formd completion"`},
		{[]string{"help", "run"}, api.ExitOK, "formd run", ""},
		{[]string{"completion", "bash"}, api.ExitOK, "formd", ""},
	} {
		code, stdout, stderr := command(tc.args...)
		if code != tc.code || !strings.Contains(stdout, tc.stdout) || !strings.Contains(stderr, tc.stderr) || (tc.stdout == "" && stdout != "") {
			t.Errorf("%q: exit %d, stdout %q, stderr %q", tc.args, code, stdout, stderr)
		}
		if code != api.ExitOK && strings.Count(stderr, "\nhint: ") != 1 {
			t.Errorf("%q: no hint: %q", tc.args, stderr)
		}
	}
	if _, err := os.Stat(none); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("formd created the data directory despite a refused configuration: %v", err)
	}
}

// Every error has a hint.
func TestHint(t *testing.T) {
	for _, tc := range []struct {
		err  error
		want string
	}{
		{api.Problemf(api.ExitFailed, "x").WithHint("its own"), "its own"},
		{explainOpenError(config.Config{}, "network", &p2p.ListenError{Addr: "/ip4/x", Err: syscall.EADDRINUSE}), "--listen"},
		{fmt.Errorf("--web: %w", &net.OpError{Op: "listen", Err: os.NewSyscallError("bind", syscall.EADDRINUSE)}), "a free port"},
		{&os.PathError{Op: "open", Path: "f", Err: os.ErrPermission}, "owner and mode"},
		{fmt.Errorf("join: %w", stmt.ErrTicket), "form net invite"},
		{api.Problemf(api.ExitUsage, "x"), "--help"},
		{api.Problemf(api.ExitNotFound, "x"), "check the path"},
		{api.Problemf(api.ExitNotAllowed, "x"), "root key"},
		{errors.New("x"), "--log-level debug"},
	} {
		if got := hintFor(tc.err); !strings.Contains(got, tc.want) {
			t.Errorf("%v: hint %q, want %q in it", tc.err, got, tc.want)
		}
	}
}

// A node's directory, socket and ports cannot be shared, and its network cannot change.
func TestPathsAndPortsInUseAreRefused(t *testing.T) {
	p := newProc(t).start()
	other := []string{"run", "--data", t.TempDir(), "--api", "unix://" + filepath.Join(p.dir, "other.sock")}
	other = append(other, quietArgs...)
	with := func(extra ...string) []string { return append(slices.Clone(other), extra...) }
	_, tcp, _ := strings.Cut(p.addrs[slices.IndexFunc(p.addrs, func(a string) bool { return strings.Contains(a, "/tcp/") })], "/tcp/")
	tcp, _, _ = strings.Cut(tcp, "/")
	web := nodetest.OccupyPort(t)
	for name, tc := range map[string]struct {
		args []string
		code int
		want string
	}{
		"data":    {with("--data", filepath.Join(p.dir, "data")), api.ExitFailed, "another formd uses"},
		"socket":  {with("--api", "unix://"+p.socket()), api.ExitFailed, "another formd answers"},
		"port":    {with("--listen", "/ip4/127.0.0.1/tcp/"+tcp), api.ExitFailed, "formd: cannot listen on /ip4/127.0.0.1/tcp/" + tcp + ": the port is in use\n"},
		"web":     {with("--web", web.Addr().String()), api.ExitFailed, "a free port with --web"},
		"metrics": {with("--metrics", web.Addr().String()), api.ExitFailed, "a free port with --metrics"},
	} {
		if code, _, stderr := command(tc.args...); code != tc.code || !strings.Contains(stderr, tc.want) {
			t.Errorf("%s: exit %d, %q", name, code, stderr)
		}
	}
	if code := p.terminate(); code != api.ExitOK {
		t.Errorf("SIGTERM: exit %d", code)
	}
	if _, err := os.Stat(p.socket()); err == nil {
		t.Error("the socket is left behind")
	}
	code, _, stderr := command("run", "--data", filepath.Join(p.dir, "data"), "--api", "unix://"+p.socket(), "--network", "elsewhere")
	if code != api.ExitUsage || !strings.Contains(stderr, "belongs to network") {
		t.Errorf("another network: exit %d, %q", code, stderr)
	}
	// The same directory again is the same node of the same network.
	key := p.key
	p.start()
	if p.key != key || strings.Contains(p.stderr.String(), "other nodes can join") {
		t.Errorf("restarted as %s, was %s; stderr %q", p.key, key, p.stderr)
	}
}

func TestSecretsAreOnlyForTheUser(t *testing.T) {
	t.Parallel()
	p := newProc(t).start()
	for _, name := range []string{"node.key", "root.key", "network.json"} {
		info, err := os.Stat(filepath.Join(p.dir, "data", name))
		if err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", name, info.Mode(), err)
		}
	}
	if info, err := os.Stat(p.socket()); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("socket: %v, %v", info.Mode(), err)
	}
}

// An open network needs its name alone; anyone is a member.
func TestOpenNetwork(t *testing.T) {
	t.Parallel()
	a := newProc(t, "--network", "fog").start()
	b := newProc(t, "--network", "fog", "--bootstrap", a.addrs[0]).start()
	a.waitForNodes(20*time.Second, 2)
	self, err := b.local.Node(context.Background())
	if err != nil || !self.Network.Open || self.Network.Name != "fog" || self.HasRoot {
		t.Errorf("%+v, %v", self, err)
	}
}

// An owner on the unix socket becomes an operator and a member, and its instances are accepted.
func TestTheSocketAdmitsItsOwner(t *testing.T) {
	t.Parallel()
	p := newProc(t).start()
	ctx := context.Background()
	c := newClient(t, p.describe().Network.NetworkID())
	var refused *p2p.RefusedError
	if _, err := c.node.Connect(ctx, p.addrs[0]); !errors.As(err, &refused) || !strings.Contains(refused.Reason, "not a member") {
		t.Fatalf("a stranger connects: %v", err)
	}
	author := nodetest.NewAuthor(t, c.owner, c.net)
	id, raws, err := author.Create(appspec.Spec{
		Name: "web", Replicas: 1,
		Pack: c.pack("").String(), VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: 1 << 30,
	})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.local.Submit(ctx, raws); err != nil {
		t.Fatal(err)
	}
	owner := c.to(p) // now it may connect
	testwait.UntilNil(t, 20*time.Second, "the instance is claimed and reports what it waits for", func() error {
		i, err := owner.Instance(ctx, id)
		if err != nil || len(i.Replicas) != 1 || i.Status == api.StatusSuccess || i.Replicas[0].Reason == "" {
			return fmt.Errorf("%+v, %v", i, err)
		}
		return nil
	})
	if err := owner.FetchPack(ctx, packOfInstance(t, owner, id), api.FetchRequest{}, nil); err != nil {
		t.Fatal(err)
	}
	testwait.UntilNil(t, 60*time.Second, "it runs", func() error {
		i, err := owner.Instance(ctx, id)
		if err != nil || i.Status != api.StatusSuccess {
			return fmt.Errorf("%s (%s), %v", i.Status, i.Reason, err)
		}
		return nil
	})
	nodes, err := p.local.Nodes(ctx)
	if err != nil || nodes[0].Labels[nodelabel.Accept] != nodelabel.AcceptOf(false, []stmt.Key{stmt.KeyOf(c.owner)}) {
		t.Errorf("accept label %q, %v", nodes[0].Labels, err)
	}
	// The socket refuses the owner's routes, and the owner's session refuses the socket's.
	if err := p.local.Logs(ctx, id, api.LogOptions{}, nil); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("logs over the socket: %v, want not allowed", err)
	}
	if _, err := owner.Invite(ctx, api.InviteRequest{}); api.ExitCode(err) != api.ExitNotAllowed {
		t.Errorf("invite over libp2p: %v, want not allowed", err)
	}
	if err := owner.Logs(ctx, id, api.LogOptions{}, func(api.LogLine) error { return nil }); err != nil {
		t.Errorf("the owner could not read the logs: %v", err)
	}
}

func packOfInstance(t *testing.T, c *api.Client, id string) string {
	t.Helper()
	i, err := c.Instance(context.Background(), id)
	if err != nil {
		t.Fatal(err)
	}
	return i.Pack
}

// A ticket admits a node while its invite lasts, and a draining node publishes that.
func TestInviteAndDrain(t *testing.T) {
	t.Parallel()
	first := newProc(t).start()
	ctx := context.Background()
	inv, err := first.local.Invite(ctx, api.InviteRequest{Seconds: 3600, Roles: []string{"node"}})
	if err != nil || !strings.HasPrefix(inv.Ticket, "form1") {
		t.Fatal(inv, err)
	}
	second := newProc(t, "--join", inv.Ticket).start()
	if err := second.local.Drain(ctx, true); err != nil {
		t.Fatal(err)
	}
	testwait.UntilNil(t, 20*time.Second, "the node is reported as draining", func() error {
		nodes, err := first.local.Nodes(ctx)
		if err != nil {
			return err
		}
		for _, n := range nodes {
			if n.Key == second.key && n.Draining {
				return nil
			}
		}
		return fmt.Errorf("%+v", nodes)
	})
	// The second node can pass on the ticket that it joined with.
	if inv, err := second.local.Invite(ctx, api.InviteRequest{Roles: []string{"node"}}); err != nil || !strings.HasPrefix(inv.Ticket, "form1") {
		t.Errorf("%+v, %v", inv, err)
	}
	for _, bad := range []api.InviteRequest{{Seconds: -1}, {Roles: []string{"king"}}} {
		if _, err := first.local.Invite(ctx, bad); api.ExitCode(err) != api.ExitUsage {
			t.Errorf("%+v: %v", bad, err)
		}
	}
}

func TestShortDrainIsInTheHistoryOnce(t *testing.T) {
	t.Parallel()
	p := newProc(t, "--name", "ash").start()
	for _, draining := range []bool{true, true, false} {
		if err := p.local.Drain(t.Context(), draining); err != nil {
			t.Fatal(err)
		}
	}
	testwait.UntilNil(t, 20*time.Second, "both events", func() error {
		got := ""
		err := p.local.History(t.Context(), api.HistoryOptions{}, func(e history.PastEvent) error {
			if e.Kind == history.KindDraining || e.Kind == history.KindNotDraining {
				got += e.Text + "\n"
			}
			return nil
		})
		if err == nil && got != "ash is draining: other nodes take over its replicas\nash accepts replicas again\n" {
			err = errors.New(got)
		}
		return err
	})
}

// The web address answers with health and counts, under a local name only.
func TestWebIsReadOnly(t *testing.T) {
	t.Parallel()
	p := newProc(t, "--web", "127.0.0.1:0", "--metrics", "127.0.0.1:0").start()
	self := p.describe()
	do := func(method, base, path, host string) (int, http.Header, string) {
		t.Helper()
		req, err := http.NewRequest(method, "http://"+base+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		if host != "" {
			req.Host = host
		}
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		b, err := io.ReadAll(res.Body)
		if err != nil {
			t.Fatal(err)
		}
		return res.StatusCode, res.Header, string(b)
	}
	for _, tc := range []struct {
		method, base, path, host string
		status                   int
		body                     string
	}{
		{"GET", self.Web, "/v1/health", "", 200, `"ok":true`},
		{"GET", self.Web, "/v1/health", "localhost", 200, `"ok":true`},
		{"GET", self.Web, "/v1/health", "evil.example", 403, `"exit":5`},
		{"POST", self.Web, "/v1/statements", "", 405, `"exit":2`},
		{"GET", self.Web, "/v1/statements", "", 405, "accepts only POST"},
		{"GET", self.Web, "/v1/status", "", 200, `"nodes":1`},
		{"GET", self.Web, "/v1/instances", "", 403, "a key that may read"},
		{"GET", self.Web, "/debug/pprof/", "", 403, ""},
		{"GET", self.Web, "/v1/openapi.yaml", "", 200, "openapi: 3.1.0"},
		{"GET", self.Web, "/nothing", "", 404, "no such endpoint"},
		{"GET", self.Web, "/metrics", "", 200, "formd_peers 0"},
		{"GET", self.Web, "/metrics", "", 200, `formd_lease_requests_total{result="refused"} 0`},
		{"GET", self.Metrics, "/metrics", "", 200, "formd_state_log_bytes"},
	} {
		status, header, body := do(tc.method, tc.base, tc.path, tc.host)
		if status != tc.status || !strings.Contains(body, tc.body) {
			t.Errorf("%s %s as %q: %d %.200s", tc.method, tc.path, tc.host, status, body)
		}
		if kind := header.Get("Content-Type"); status >= 400 && kind != "application/problem+json" {
			t.Errorf("%s %s as %q: the error has content type %q, want application/problem+json", tc.method, tc.path, tc.host, kind)
		}
		if allow := header.Get("Allow"); (status == 405) != (allow != "") {
			t.Errorf("%s %s as %q: %d, Allow %q", tc.method, tc.path, tc.host, status, allow)
		}
	}
}

// A suspended formd synchronises before it decides again. Its VMs and claims are unchanged.
func TestStoppedProcessResynchronises(t *testing.T) {
	t.Parallel()
	procs := swarm(t, 2)
	p := procs[1]
	said := func(word string) int { return strings.Count(p.stderr.String(), word) }
	testwait.UntilNil(t, 60*time.Second, "first synchronisation", func() error {
		if said("synchronised=true") == 0 {
			return errors.New("not synchronised")
		}
		return nil
	})
	if said("this node slept") != 0 {
		t.Fatal("the node logged that it slept before it was suspended")
	}
	before := said("synchronised=true")
	signal := func(s syscall.Signal) {
		t.Helper()
		if err := p.cmd.Process.Signal(s); err != nil {
			t.Fatal(err)
		}
	}
	signal(syscall.SIGSTOP)
	<-time.After(boottime.Gap + 2*time.Second) // this wait is the suspension under test
	signal(syscall.SIGCONT)
	testwait.UntilNil(t, 60*time.Second, "synchronisation after the stop", func() error {
		if said("this node slept") != 1 || said("synchronised=true") != before+1 {
			return errors.New("not synchronised again")
		}
		return nil
	})
}
