package vmhost

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/server4"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/wgtest"
)

// Hosts on the operator's network.
const (
	lanMachine   = "192.168.77.9" // also the DHCP server
	allowedByLAN = "192.168.77.10"
	leasedToVM   = "192.168.77.50"
)

// operatorLAN is a host with the bridge br0, and another machine that listens on port 9000.
type operatorLAN struct{ host, lan *wgtest.Namespace }

func newOperatorLAN(t *testing.T) operatorLAN {
	x := operatorLAN{wgtest.NewNamespace(t, "host"), wgtest.NewNamespace(t, "lan")}
	wgtest.Link(x.host, "lan0", "192.0.2.1/32", x.lan, "eth0", lanMachine+"/24")
	for _, step := range []string{"link add br0 type bridge", "address flush dev lan0", "link set lan0 master br0", "address add 192.168.77.1/24 dev br0", "link set br0 up"} {
		x.host.Run(strings.Fields("ip " + step)...)
	}
	x.lan.Run("ip", "address", "add", allowedByLAN+"/24", "dev", "eth0")
	var dhcp *server4.Server
	must(t, x.lan.Do(func() error {
		l, err := net.Listen("tcp4", ":9000")
		if err != nil {
			return err
		}
		t.Cleanup(func() { l.Close() })
		dhcp, err = server4.NewServer("eth0", &net.UDPAddr{IP: net.IPv4zero, Port: 67}, func(conn net.PacketConn, peer net.Addr, m *dhcpv4.DHCPv4) {
			kind, server := dhcpv4.MessageTypeOffer, net.ParseIP(lanMachine).To4()
			if m.MessageType() == dhcpv4.MessageTypeRequest {
				kind = dhcpv4.MessageTypeAck
			}
			reply, err := dhcpv4.NewReplyFromRequest(m, dhcpv4.WithMessageType(kind), dhcpv4.WithYourIP(net.ParseIP(leasedToVM).To4()),
				dhcpv4.WithServerIP(server), dhcpv4.WithNetmask(net.CIDRMask(24, 32)), dhcpv4.WithRouter(server), dhcpv4.WithDNS(server),
				dhcpv4.WithOption(dhcpv4.OptServerIdentifier(server)), dhcpv4.WithLeaseTime(3600))
			if err != nil {
				t.Error(err)
				return
			}
			_, _ = conn.WriteTo(reply.ToBytes(), peer) // the client asks again
		})
		return err
	}))
	var serving sync.WaitGroup
	serving.Go(func() { _ = dhcp.Serve() }) // until it is closed
	t.Cleanup(func() {
		dhcp.Close()
		serving.Wait()
	})
	return x
}

func TestVMOnABridge(t *testing.T) {
	t.Parallel()
	vmOnABridge(t, "")
}

// Beside the VMs of parallel tests, a pack's template would get too little CPU time.
func TestVMFromATemplateOnABridge(t *testing.T) {
	testtier.NeedAll(t)
	vmOnABridge(t, vmspec.PackTemplate)
}

func vmOnABridge(t *testing.T, from vmspec.Template) {
	r := qemuRig(t)
	if from != "" {
		r.cfg.Templates = "on"
	}
	x := newOperatorLAN(t)
	r.cfg.ShimCommand = append(x.host.Command(t.Context()).Args, os.Args[0], shimVerb)
	r.cfg.Egress = []netip.Prefix{netip.MustParsePrefix(allowedByLAN + "/32")}
	r.cfg.Bridge = &Bridge{Name: "br0", Node: "n", Serves: func(owner string) bool { return owner == "operator" }}
	r.vm.OwnerKey = "operator"
	r.vm.Guest.Entrypoint = []string{"python3", "-c", `import signal, socket
both = [socket.create_server(("", port)) for port in (8080, 8081)]
signal.pause()`}
	var manager *Manager
	must(t, x.host.Do(func() (err error) {
		manager, err = New(r.cfg)
		return err
	}))
	m := runManager(t, manager)
	m.readUsage(t, 0)
	if from != "" {
		m.makeTemplateNow(t, r.vm, from)
	}
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "on the bridge and ready", func(s vmspec.Status) bool {
		return ready(s) && s.Template == from && s.BridgeAddress == leasedToVM+"/24"
	})

	open := func(port int, within time.Duration) bool {
		return x.lan.Do(func() error {
			c, err := net.DialTimeout("tcp4", fmt.Sprintf("%s:%d", leasedToVM, port), within)
			if err == nil {
				c.Close()
			}
			return err
		}) == nil
	}
	before := m.readUsage(t, 1)[0]
	if !open(8080, time.Minute) {
		t.Error("the exposed port is unreachable from the LAN")
	}
	must(t, x.lan.Do(func() error { // the guest never reads it, but its card receives it
		c, err := net.DialTimeout("tcp4", leasedToVM+":8080", time.Minute)
		if err == nil {
			_, err = c.Write(make([]byte, 10_000))
			c.Close()
		}
		return err
	}))
	testwait.Until(t, time.Minute, "the traffic on the bridge to be counted", func() bool { return m.readUsage(t, 1)[0].Received >= before.Received+10_000 })
	if open(8081, time.Second) {
		t.Error("the LAN reached a port that is not exposed")
	}
	for _, c := range []struct{ name, script, want string }{
		{"an allowed LAN host", dialScript(allowedByLAN, 60), "open"},
		{"another one", dialScript(lanMachine, 2), "silent"},
		{"the default route", "ip -4 route show default", "default via 192.168.127.1 dev eth0"},
		{"the name servers", "cat /etc/resolv.conf", "nameserver 192.168.127.1"},
	} {
		out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"/bin/sh", "-c", c.script}})
		if code != 0 || strings.TrimSpace(out) != c.want {
			t.Errorf("%s: code %d, got %q, want %q", c.name, code, strings.TrimSpace(out), c.want)
		}
	}

	r.vm.Run = false
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "stopped", func(s vmspec.Status) bool { return s.Phase == vmspec.Stopped && s.BridgeAddress == "" })
	if links := x.host.Run("ip", "-o", "link"); strings.Contains(links, "formd") {
		t.Errorf("a network interface was not removed:\n%s", links)
	}
	if rules := x.host.Run("nft", "list", "ruleset"); rules != "" {
		t.Errorf("nftables rules were not removed:\n%s", rules)
	}
}

// dialScript prints, in a guest, whether it can connect to a host on the LAN.
func dialScript(address string, seconds int) string {
	return fmt.Sprintf(`python3 -c 'import socket
s = socket.socket(); s.settimeout(%d)
try: s.connect(("%s", 9000)); print("open")
except TimeoutError: print("silent")'`, seconds, address)
}

// sweeperVerb makes this test binary start a Manager, and end.
const sweeperVerb = "fogvm-test-sweeper"

func runSweeper(dir string) error {
	_, err := New(Config{Dir: dir, Driver: DriverQEMU, Accel: "tcg", ShimCommand: []string{"none"}, GuestBinary: "none", Logger: slog.New(slog.NewTextHandler(io.Discard, nil))})
	return err
}

// A killed shim has left its guest's rules behind.
func TestBridgeRulesAreSwept(t *testing.T) {
	t.Parallel()
	x := newOperatorLAN(t)
	card := guestnet.CardFor(&Bridge{Name: "br0", Node: "n", Serves: func(string) bool { return true }}, "web-0", "operator")
	must(t, x.host.Do(func() error {
		open, err := card.Open(nil, nil)
		if err == nil {
			t.Cleanup(func() { open.Tap.Close() })
		}
		return err
	}))
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, "web-0"), 0o700))
	must(t, durable.WriteJSON(filepath.Join(dir, "web-0", rundir.SpecFile), vmspec.Spec{VM: vmspec.VM{ID: "web-0"}, Bridge: card}))
	if rules := x.host.Run("nft", "list", "ruleset"); !strings.Contains(rules, card.Number) {
		t.Fatalf("the setup created no nftables rules for the guest: %q", rules)
	}
	x.host.Run(os.Args[0], sweeperVerb, dir)
	if rules := x.host.Run("nft", "list", "ruleset"); rules != "" {
		t.Errorf("nftables rules were not removed:\n%s", rules)
	}
}
