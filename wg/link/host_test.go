//go:build linux

package link

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/wg/wgtest"
)

// A host still reaches its name servers and the rest of its private network behind its router.
func TestHostKeepsWhatIsBehindItsRouter(t *testing.T) {
	conf := filepath.Join(t.TempDir(), "resolv.conf")
	usual := resolvConfs
	resolvConfs = []string{conf, filepath.Join(t.TempDir(), "missing")}
	t.Cleanup(func() { resolvConfs = usual })
	n := wgtest.NewNamespace(t, "host")
	n.Run("ip", "link", "add", "lan", "type", "veth", "peer", "name", "far")
	n.Run("ip", "link", "set", "lan", "up")
	n.Run("ip", "link", "set", "far", "up")
	n.Run("ip", "tuntap", "add", "dev", "form0", "mode", "tun")
	c := Config{Name: "form0", MTU: 1280, Addresses: addrs("10.128.9.9"), Prefixes: prefixes("10.128.0.0/9"), Peers: addrs("10.128.1.1 10.255.255.53"), Host: true}
	for _, tt := range []struct {
		name, lan, servers string
		elsewhere, mesh    string // an address that stays on the LAN, and one of the mesh
	}{
		{"a name server among the mesh's addresses", "192.0.2.2/24", "nameserver 10.255.255.53\n", "10.255.255.53", "10.128.1.1"},
		{"the company's network", "10.1.2.3/24", "nameserver 192.0.2.1\n", "10.200.0.5", "10.128.1.1"},
		{"the mesh's own name server", "192.0.2.2/24", "nameserver 10.128.9.9\n", "192.0.2.9", "10.200.0.5"},
	} {
		if err := os.WriteFile(conf, []byte(tt.servers), 0o600); err != nil {
			t.Fatal(err)
		}
		n.Run("ip", "address", "flush", "dev", "lan")
		n.Run("ip", "address", "add", tt.lan, "dev", "lan")
		n.Run("ip", "route", "replace", "default", "dev", "lan")
		var got []netip.Prefix
		if err := n.Do(func() (err error) { got, err = Set(c); return err }); err != nil {
			t.Fatal(err)
		}
		if len(got) != 0 { // doctor would warn about it
			t.Errorf("%s: Set reported the conflicts %v, want none", tt.name, got)
		}
		for to, dev := range map[string]string{tt.elsewhere: "lan", tt.mesh: "form0"} {
			if route := n.Run("ip", "route", "get", to); !slices.Contains(strings.Fields(route), dev) {
				t.Errorf("%s: the route to %s uses the wrong interface: %s", tt.name, to, route)
			}
		}
	}
}
