//go:build linux

package link

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/wg/wgtest"
)

// Many servers disable IPv6 by sysctl. The interface then gets IPv4 only, and Set reports that.
func TestSetWithoutIPv6(t *testing.T) {
	n := wgtest.NewNamespace(t, "linkno6")
	n.Run("sysctl", "-w", "net.ipv6.conf.all.disable_ipv6=1", "net.ipv6.conf.default.disable_ipv6=1")
	n.Run("ip", "tuntap", "add", "dev", "form0", "mode", "tun")
	told := 0
	c := Config{Name: "form0", MTU: 1280, Addresses: addrs("fd5b:995c:5fb7::9 10.128.9.9"), Prefixes: prefixes("10.128.0.0/9 fd5b:995c:5fb7::/48"),
		Peers: addrs("10.128.1.1 fd5b:995c:5fb7::1"), NoIPv6: func() { told++ }}
	set := func() {
		t.Helper()
		if err := n.Do(func() error { _, err := Set(c); return err }); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 2 {
		set()
		if got := n.Run("ip", "address", "show", "dev", "form0"); !strings.Contains(got, "10.128.9.9/32") || !strings.Contains(got, ",UP") || strings.Contains(got, "inet6") {
			t.Errorf("the interface: %s", got)
		}
		if got := n.Run("ip", "route"); !strings.Contains(got, "10.128.0.0/9 dev form0") {
			t.Errorf("the routes: %s", got)
		}
		if told != i+1 {
			t.Errorf("NoIPv6 was called %d times after %d calls of Set", told, i+1)
		}
	}
	n.Run("sysctl", "-w", "net.ipv6.conf.all.disable_ipv6=0", "net.ipv6.conf.form0.disable_ipv6=0")
	set()
	if got := n.Run("ip", "-6", "route"); told != 2 || !strings.Contains(got, "fd5b:995c:5fb7::/48 dev form0") {
		t.Errorf("with IPv6 enabled again, NoIPv6 was called %d times in total, want 2 and an IPv6 route: %s", told, got)
	}
}
