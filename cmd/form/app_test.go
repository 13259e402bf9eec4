package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
)

// The kit's hosts and the ticket's peers are a fallback, even for the kit's own socket. A route
// from a flag or the environment has no fallback.
func TestChooseRoute(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("HOME", dir)
	t.Setenv("XDG_RUNTIME_DIR", dir)
	t.Setenv("XDG_STATE_HOME", dir)
	if os.Geteuid() == 0 {
		if _, err := os.Stat("/run/formd/api.sock"); err == nil {
			t.Skip("a formd on this host is using the default socket")
		}
	}
	k := kit.Config{Hosts: []string{"/host"}}
	named := kit.Config{Hosts: k.Hosts, API: "unix:///kit.sock"}
	ticket := &stmt.Ticket{Bootstrap: []string{"/boot"}}
	for name, tc := range map[string]struct {
		flags  globalFlags
		env    map[string]string
		kit    kit.Config
		socket string
		peers  []string
	}{
		"--peer":           {globalFlags{peers: []string{"/p"}, api: "/a"}, nil, named, "", []string{"/p"}},
		"--api":            {globalFlags{api: "unix:///a"}, map[string]string{"FORM_API": "/b", "FORM_PEER": "/p"}, named, "/a", nil},
		"FORM_API":         {globalFlags{}, map[string]string{"FORM_API": "/b", "FORM_PEER": "/p"}, named, "/b", nil},
		"FORM_PEER":        {globalFlags{}, map[string]string{"FORM_PEER": "/p /q"}, named, "", []string{"/p", "/q"}},
		"the kit's socket": {globalFlags{}, nil, named, "/kit.sock", []string{"/host", "/boot"}},
		"the kit's hosts":  {globalFlags{}, nil, k, "", []string{"/host", "/boot"}},
	} {
		a := &app{flags: tc.flags, getenv: func(v string) string { return tc.env[v] }}
		socket, peers, err := a.chooseRoute(tc.kit, ticket)
		if err != nil || socket != tc.socket || !slices.Equal(peers, tc.peers) {
			t.Errorf("%s: %q, %q, %v; want %q, %q", name, socket, peers, err, tc.socket, tc.peers)
		}
	}
	for _, s := range []string{"unix://", "tcp:1", "nonsense"} {
		a := &app{flags: globalFlags{api: s}, getenv: func(string) string { return "" }}
		if socket, _, err := a.chooseRoute(kit.Config{}, nil); err == nil {
			t.Errorf("--api %s: %q", s, socket)
		}
	}
}

// The kit and the packs that a released version wrote still open.
func TestReleasedVersionsKit(t *testing.T) {
	h := newHome(t)
	if out, err := exec.Command("tar", "-C", h.dir, "-xzf", "../formd/testdata/released/data.tar.gz", "home").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	t.Setenv("HOME", filepath.Join(h.dir, "home"))
	t.Setenv("FORM_KEY_FILE", "")
	t.Setenv("FORM_PASSWORD", "fixture")
	for args, want := range map[string]string{
		"key show": "12D3KooW",
		"pack ls":  "web",
	} {
		if code, out, talk := h.form(strings.Fields(args)...); code != api.ExitOK || !strings.Contains(out, want) {
			t.Errorf("form %s: exit %d, %s%s", args, code, out, talk)
		}
	}
}
