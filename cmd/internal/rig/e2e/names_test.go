//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg/wgtest"
)

// TestE2ENames: a standard client with a configuration from form net config resolves names through
// its owner's node, over the mesh. wg-quick accepts both values of --dns.
func TestE2ENames(t *testing.T) {
	t.Parallel()
	far, near := wgtest.NewNamespace(t, "node"), wgtest.NewNamespace(t, "laptop")
	wgtest.Link(far, "eth0", "10.9.0.1/24", near, "eth0", "10.9.0.2/24")
	f := emptyFleet(t)
	f.user().must("kit", "init", "--yes", "--no-password")
	owner := strings.Fields(f.user().must("key", "show"))[2]
	m := f.startIn(far, "--mesh", "userspace", "--vm-driver", "fake", "--operator", owner)
	me := f.as(m)
	me.must("node", "operator", m.peer)
	me.must("net", "config", "--device", "router")
	f.eventually(30*time.Second, "the node to be a peer of its owner's devices", func() error {
		if !strings.Contains(me.must("net", "config", "--peers", "router"), "[Peer]") {
			return errors.New("the device's configuration has no peer")
		}
		return nil
	})
	key, err := stmt.ParseKey(m.peer)
	must(t, err)
	resolvers, told := fakeResolvers(t)
	for i, c := range []struct{ way, up, down string }{
		{"mesh", "resolvectl dns IFACE SERVER\nresolvectl dnssec IFACE no\nresolvectl dnsovertls IFACE no\nresolvectl domain IFACE ~dev.formation.cloud\nresolvectl default-route IFACE false\n", ""},
		{"all", "resolvconf -a IFACE -m 0 -x <nameserver SERVER> <search dev.formation.cloud>\n", "resolvconf -d IFACE -f\n"},
	} {
		text := me.must("net", "config", "--device", "laptop-"+c.way, "--dns", c.way)
		server := nodeAddress(t, text)
		iface := fmt.Sprintf("fn%d%d", i, os.Getpid()%1_000_000)
		quick := wgtest.NewQuick(t, near, iface, text, "PATH="+resolvers+":"+os.Getenv("PATH"))
		fill := strings.NewReplacer("IFACE", iface, "SERVER", server).Replace
		quick("up")
		if got := told(); got != fill(c.up) {
			t.Errorf("on wg-quick up, --dns %s ran\n%swant\n%s", c.way, got, fill(c.up))
		}
		own := names.Label(key) + "." + names.Nodes + "." + stmt.DefaultZone
		f.eventually(30*time.Second, "the node's name to resolve", func() error {
			out, err := near.Output(t.Context(), "dig", "@"+server, "+time=2", "+tries=1", "+short", "AAAA", own)
			if err == nil && strings.TrimSpace(out) != server {
				err = fmt.Errorf("%s is %q, want %s", own, out, server)
			}
			return err
		})
		if out := near.Run("dig", "@"+server, "+time=5", "example.com"); !strings.Contains(out, "status: REFUSED") {
			t.Errorf("a query outside the mesh zone was not refused: %s", out)
		}
		quick("down")
		if got := told(); got != fill(c.down) {
			t.Errorf("on wg-quick down, --dns %s ran\n%swant\n%s", c.way, got, fill(c.down))
		}
	}
}

// fakeResolvers returns a folder with a resolvectl and a resolvconf that record their arguments.
// told returns and clears the record.
func fakeResolvers(t *testing.T) (dir string, told func() string) {
	dir = t.TempDir()
	calls := filepath.Join(dir, "calls")
	for name, stdin := range map[string]string{"resolvectl": "", "resolvconf": "[ \"$1\" != -a ] || while read -r l; do in=\"$in <$l>\"; done\n"} {
		script := fmt.Sprintf("#!/bin/sh\nin=\n%secho \"%s $*$in\" >>%s\n", stdin, name, calls)
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(script), 0o755))
	}
	return dir, func() string {
		b, err := os.ReadFile(calls)
		if err == nil {
			err = os.Remove(calls)
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Error(err)
		}
		return string(b)
	}
}

// nodeAddress returns the first address of the first peer in a configuration.
func nodeAddress(t *testing.T, text string) string {
	for line := range strings.Lines(text) {
		if list, ok := strings.CutPrefix(line, "AllowedIPs = "); ok {
			return addrsOf(list)[0].String()
		}
	}
	t.Fatalf("no peer in\n%s", text)
	return ""
}
