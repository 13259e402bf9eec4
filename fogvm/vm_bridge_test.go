package fogvm

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/internal/durable"
)

func TestVMOnABridge(t *testing.T) {
	t.Run("booted", func(t *testing.T) { vmOnABridge(t, "") })
	t.Run("from a template", func(t *testing.T) { vmOnABridge(t, PackTemplate) })
}

func vmOnABridge(t *testing.T, from Template) {
	r := qemuRig(t)
	r.cfg.Templates = "on"
	x := newOperatorLAN(t, time.Hour)
	x.serve(x.lan, lanMachine, 9000)
	x.serve(x.lan, allowedByLAN, 9000)
	r.cfg.ShimCommand = append(x.host.Command(t.Context()).Args, os.Args[0], shimVerb)
	r.cfg.Egress = mustParsePrefixes(allowedByLAN + "/32")
	r.cfg.Bridge = &Bridge{Name: "br0", Node: "n", Serves: func(owner string) bool { return owner == "operator" }}
	r.vm.OwnerKey = "operator"
	r.vm.Guest.Entrypoint = []string{"python3", "-c", `import signal, socket
both = [socket.create_server(("", port)) for port in (8080, 8081)]
signal.pause()`}
	var manager *Manager
	x.do(x.host, func() (err error) {
		manager, err = New(r.cfg)
		return err
	})
	m := runManager(t, manager)
	if from != "" {
		m.makeTemplateNow(t, r.vm, from)
	}
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "on the bridge and ready", func(s Status) bool {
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
	if !open(8080, time.Minute) {
		t.Error("the exposed port is unreachable from the LAN")
	}
	if open(8081, time.Second) {
		t.Error("the LAN reached a port that is not exposed")
	}
	for _, c := range []struct{ name, script, want string }{
		{"an allowed LAN host", dialScript(allowedByLAN, 60), "open"},
		{"another one", dialScript(lanMachine, 2), "silent"},
		{"the default route", "ip -4 route show default", "default via 192.168.127.1 dev eth0"},
		{"the name servers", "cat /etc/resolv.conf", "nameserver 192.168.127.1"},
	} {
		out, code := m.exec(t, "web-0", guest.ExecRequest{Argv: []string{"/bin/sh", "-c", c.script}})
		if code != 0 || strings.TrimSpace(out) != c.want {
			t.Errorf("%s: code %d, got %q, want %q", c.name, code, strings.TrimSpace(out), c.want)
		}
	}

	r.vm.Run = false
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "stopped", func(s Status) bool { return s.Phase == Stopped && s.BridgeAddress == "" })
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
	x := newOperatorLAN(t, time.Hour)
	card := (&Bridge{Name: "br0", Node: "n"}).cardNamed("web-0")
	x.wiredGuest(card, nil)
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, "web-0"), 0o700))
	must(t, durable.WriteJSON(filepath.Join(dir, "web-0", specFile), shimSpec{VM: VM{ID: "web-0"}, Bridge: card}))
	if rules := x.host.Run("nft", "list", "ruleset"); !strings.Contains(rules, card.tapName()) {
		t.Fatalf("the setup created no nftables rules for the guest: %q", rules)
	}
	x.host.Run(os.Args[0], sweeperVerb, dir)
	if rules := x.host.Run("nft", "list", "ruleset"); rules != "" {
		t.Errorf("nftables rules were not removed:\n%s", rules)
	}
}
