// Package scripts tests the scripts that operators run on their own machines.
package scripts

import (
	"bufio"
	"cmp"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/wgtest"
)

// machine is a simulated host: a network namespace with its own settings, state and processes.
// Nothing that runs in it changes the real machine.
type machine struct {
	*wgtest.Namespace
	t    *testing.T
	dir  string
	init string // its first process
}

// boot starts a machine with the settings in dir. start runs at boot; its daemons end with it.
func boot(t *testing.T, name, dir, start string, prepare func(*wgtest.Namespace)) *machine {
	t.Helper()
	m := &machine{Namespace: wgtest.NewNamespace(t, name), t: t, dir: dir}
	if prepare != nil {
		prepare(m.Namespace)
	}
	for _, d := range []string{"run", "lib"} {
		if err := errors.Join(os.RemoveAll(filepath.Join(dir, name+d)), os.MkdirAll(filepath.Join(dir, name+d), 0o755)); err != nil {
			t.Fatal(err)
		}
	}
	const mounts = `set -e
mount --bind "$0/etc" /etc
mount --bind "$0/$1run" /run
mount --bind "$0/state" /var/lib
mount -o remount,ro,bind /sys
`
	// The first process exits when its stdin is closed.
	cmd := m.Command(t.Context(), "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c",
		mounts+start+"\necho up\nexec cat", dir, name)
	cmd.Stderr = &strings.Builder{}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		in.Close()
		// Its daemons are killed, which is not a failure.
		_ = cmd.Wait()
	})
	if line, err := bufio.NewReader(out).ReadString('\n'); err != nil || line != "up\n" {
		t.Fatalf("the test host %s did not start: %q, %v, %s", name, line, err, cmd.Stderr)
	}
	children, err := os.ReadFile("/proc/" + strconv.Itoa(cmd.Process.Pid) + "/task/" + strconv.Itoa(cmd.Process.Pid) + "/children")
	if err != nil {
		t.Fatal(err)
	}
	m.init = strings.TrimSpace(string(children))
	return m
}

// settings creates the folder for a machine's settings and state.
func settings(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for _, d := range []string{"state", "etc"} {
		if err := os.Mkdir(filepath.Join(dir, d), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"passwd", "group", "alternatives", "ld.so.cache", "machine-id"} {
		if out, err := exec.CommandContext(t.Context(), "cp", "-a", "/etc/"+name, filepath.Join(dir, "etc")).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	for _, d := range []string{"systemd/network", "systemd/system", "sysctl.d"} {
		if err := os.MkdirAll(filepath.Join(dir, "etc", d), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// sh runs a command on the machine and returns its output and exit code.
func (m *machine) sh(script string, args ...string) (string, int) {
	m.t.Helper()
	cmd := exec.CommandContext(m.t.Context(), "nsenter", slices.Concat([]string{"-t", m.init, "-m", "-n", "-p", "sh", "-c", script, "sh"}, args)...)
	out, err := cmd.CombinedOutput()
	if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
		m.t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// validate runs the script, and checks its exit code and that its output matches the patterns.
func (m *machine) validate(args string, code int, want ...string) string {
	m.t.Helper()
	script, err := filepath.Abs("validate_network_config.sh")
	if err != nil {
		m.t.Fatal(err)
	}
	out, got := m.sh(`unset SSH_CONNECTION; exec </dev/null; `+strings.Replace(args, "validate", `"$1"`, 1), script)
	if got != code {
		m.t.Errorf("%s: exit %d, want %d\n%s", args, got, code, out)
	}
	for _, w := range want {
		if !regexp.MustCompile("(?m)" + w).MatchString(out) {
			m.t.Errorf("%s: want %q in\n%s", args, w, out)
		}
	}
	return out
}

// state returns a dump of everything that a network change could affect.
func (m *machine) state() string {
	m.t.Helper()
	out, code := m.sh(`ip -o link | sed 's/ qdisc .*//'; ip -4 -o addr; ip -4 route show table all; nft list ruleset | sed '/^table ip6* io.systemd.nat/,/^}/d'
		cat /proc/sys/net/ipv4/ip_forward; find /etc /var/lib -path /etc/alternatives -prune -o -print | sort`)
	if code != 0 {
		m.t.Fatalf("exit %d: %s", code, out)
	}
	return out
}

// onLAN returns a function that adds network cards with the given addresses; "" gives a card that
// is down. Their links end in another namespace.
func onLAN(t *testing.T, addresses map[string]string) func(*wgtest.Namespace) {
	return func(n *wgtest.Namespace) {
		t.Helper()
		lan := wgtest.NewNamespace(t, "lan")
		for name, address := range addresses {
			wgtest.Link(n, name, cmp.Or(address, "192.0.2.99/24"), lan, name, "203.0.113.1/32")
			if address == "" {
				n.Run("ip", "address", "flush", "dev", name)
				n.Run("ip", "link", "set", name, "down")
			}
		}
	}
}

func (m *machine) must(script string) {
	m.t.Helper()
	if out, code := m.sh("set -e\n" + script); code != 0 {
		m.t.Fatalf("%s: exit %d: %s", script, code, out)
	}
}

func TestUsage(t *testing.T) {
	for args, want := range map[string]string{
		"--colour":                    "unknown option --colour",
		"br0 br1":                     "two bridges were given",
		"br0;reboot":                  "not the name of an interface",
		"--uplink":                    "--uplink needs a value",
		"--uplink br0":                "its own uplink",
		"--range 192.168.1.9":         "want two addresses",
		"--range 10.0.0.9-10.0.0.300": "want two addresses",
		"--fix --undo":                "exclude each other",
		"--fix --address 10.0.0.0/24": "not a host address",
		"--fix --address 10.0.0.1":    "such as 192.168.200.1/24",
		"--address=10.0.0.1/24":       "--address is for --fix",
	} {
		cmd := exec.CommandContext(t.Context(), "./validate_network_config.sh", strings.Fields(args)...)
		out, _ := cmd.CombinedOutput() // the exit code is checked below
		if code := cmd.ProcessState.ExitCode(); code != 2 || !strings.Contains(string(out), want) || !strings.Contains(string(out), "--help") {
			t.Errorf("%s: exit %d: %s", args, code, out)
		}
	}
	out, err := exec.CommandContext(t.Context(), "./validate_network_config.sh", "--help").Output()
	if err != nil || !strings.HasPrefix(string(out), "usage: ") {
		t.Errorf("--help: %v: %s", err, out)
	}
}

// A check reports what is missing and changes nothing.
func TestCheck(t *testing.T) {
	m := boot(t, "check", settings(t), "", onLAN(t, map[string]string{"lan0": "192.168.5.2/24"}))
	before := m.state()
	m.validate("validate", 1, "^missing  bridge .*no interface br0", "^missing  address", "^missing  forwarding", "^missing  guests", "^ok       firewall")
	if after := m.state(); after != before {
		t.Errorf("a check without --fix changed the host from\n%s\nto\n%s", before, after)
	}

	m.must(`ip link add br7 type bridge; ip link set br7 up; ip addr add 192.168.9.1/24 dev br7; sysctl -q -w net.ipv4.ip_forward=1`)
	m.validate("validate br7 --range 192.168.9.50-192.168.9.99", 0, "^ok       bridge", "^ok       routes")
	m.validate("validate --bridge br7", 1, "^missing  guests .*--range")
	m.validate("validate br7 --range 192.168.9.1-192.168.9.99", 1, "^missing  guests .*not a free part")
	m.validate("validate lan0", 1, "^missing  bridge .*not a bridge")
	m.validate("validate br7 --uplink lan0", 1, "^missing  uplink .*lan0 is not on br7")
	m.validate("validate br7 --fix --yes", 1, "no DHCP|neither systemd-networkd nor ifupdown")

	m.must("ip route add 192.168.8.0/22 via 192.168.5.1")
	m.validate("validate br7 --range 192.168.9.50-192.168.9.99", 1, "^missing  routes .*192.168.8.0/22 via 192.168.5.1")
}

func TestFirewall(t *testing.T) {
	m := boot(t, "firewall", settings(t), "", nil)
	m.must(`ip link add br0 type bridge; ip link set br0 up; ip addr add 192.168.9.1/24 dev br0; sysctl -q -w net.ipv4.ip_forward=1`)
	const answers = "ct state established,related accept;"
	for _, c := range []struct{ name, policy, rules, drops string }{
		{"nothing", "accept", "", ""},
		{"policy", "drop", "", "policy drop"},
		{"answers alone", "drop", answers, "policy drop"},
		{"both ways", "drop", answers + `iifname "br0" accept;`, ""},
		{"without answers", "drop", `iifname "br0" accept;`, "policy drop"},
		{"another bridge's", "drop", answers + `iifname "br1" accept;`, "policy drop"},
		{"several", "drop", answers + `iifname { "br1", "br0" } counter accept;`, ""},
		{"all interfaces but one", "drop", answers + `iifname != "wan" log prefix "to wan" accept;`, ""},
		{"rejected by the last rule", "accept", answers + `iifname "wan" accept; counter reject;`, "reject"},
		{"for some", "accept", `iifname "br0" tcp dport 25 drop; ip saddr 10.0.0.0/8 drop;`, ""},
		{"dropped in another chain", "accept", `jump more;`, "drop"},
	} {
		m.must(`nft -f - <<'END'
			flush ruleset
			table inet filter {
				chain more { iifname "br*" drop; }
				chain forward { type filter hook forward priority 0; policy ` + c.policy + "; " + c.rules + ` }
			}
END`)
		const check = "validate --range 192.168.9.50-192.168.9.99"
		if c.drops == "" {
			m.validate(check, 0, "^ok       firewall")
		} else {
			m.validate(check, 1, "^missing  firewall .*nft inet filter forward drops traffic of br0: .*"+c.drops)
		}
		if t.Failed() {
			t.Fatalf("with the rules %q", c.name)
		}
	}
	// A machine that has only iptables.
	m.must(`mkdir /run/bin; for c in bash ip ss awk sed grep id cat head tail dirname readlink; do cp -L "$(command -v $c)" /run/bin/; done
		printf '#!/bin/sh\ncat /run/rules\n' >/run/bin/iptables; chmod +x /run/bin/iptables`)
	for rules, want := range map[string]string{
		"-P FORWARD ACCEPT": "^ok       firewall",
		"-P FORWARD DROP":   "iptables ip filter FORWARD drops traffic of br0: policy drop",
		"-P FORWARD DROP\n-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n-A FORWARD -i br+ -j ACCEPT":   "^ok       firewall",
		"-P FORWARD ACCEPT\n-N MORE\n-A FORWARD -j MORE\n-A MORE ! -i eth0 -j REJECT --reject-with icmp-port-unreachable": "br0: .*reject",
	} {
		m.must("cat >/run/rules <<'END'\n" + rules + "\nEND")
		script, err := filepath.Abs("validate_network_config.sh")
		if err != nil {
			t.Fatal(err)
		}
		// The script adds the sbin folders to PATH, so hide them.
		out, _ := m.sh(`mount -t tmpfs none /usr/sbin; mount -t tmpfs none /usr/local/sbin; PATH=/run/bin /run/bin/bash "$1"; umount /usr/sbin /usr/local/sbin`, script)
		if !regexp.MustCompile("(?m)" + want).MatchString(out) {
			t.Errorf("with the rules\n%s\nwant %q in\n%s", rules, want, out)
		}
	}
}

// networkd starts a bus and systemd-networkd, as a real machine does.
const networkd = `mkdir -p /run/dbus /run/systemd/netif /run/systemd/system
chown -R systemd-network /run/systemd/netif
dbus-daemon --system --fork --nopidfile
caps=+net_admin,+net_raw,+net_bind_service,+net_broadcast
setpriv --reuid systemd-network --regid systemd-network --clear-groups --inh-caps=$caps --ambient-caps=$caps \
	/lib/systemd/systemd-networkd >/run/networkd.log 2>&1 </dev/null &
for i in $(seq 300); do
	! busctl call org.freedesktop.DBus / org.freedesktop.DBus NameHasOwner s org.freedesktop.network1 | grep -q true || break
	sleep 0.1
done
`

func needNetworkd(t *testing.T) {
	t.Helper()
	for _, path := range []string{"/lib/systemd/systemd-networkd", "/usr/bin/dbus-daemon"} {
		if _, err := os.Stat(path); err != nil {
			t.Skipf("systemd-networkd cannot run here: %v", err)
		}
	}
}

// After --fix a guest has an address and internet access, even after a reboot. --undo reverts it.
func TestFix(t *testing.T) {
	needNetworkd(t)
	dir := settings(t)
	m := boot(t, "fix", dir, networkd, onLAN(t, map[string]string{"lan0": "192.168.200.7/24"}))
	m.must(`ip route add default via 192.168.200.1
		nft 'add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }'`)
	before := m.state()
	m.validate("validate --fix", 1, "networkctl reload", "nothing was changed")
	m.validate("echo no | validate --fix", 1, "nothing was changed")
	if after := m.state(); after != before {
		t.Fatalf("--fix without confirmation changed the host from\n%s\nto\n%s", before, after)
	}
	m.validate("echo y | validate --fix", 0, "^ok       address     192.168.201.1/24", "^ok       firewall", "^ok       guests .*DHCP", "--undo")
	m.validate("validate --fix --yes", 0)

	// Simulate a reboot, which keeps only the settings.
	again := boot(t, "again", dir, "mkdir -p /run/systemd\n"+networkd, nil)
	again.must(`nft 'add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }'
		cat /etc/sysctl.d/*.conf | sysctl -q -p -
		sed -n 's/^ExecStart=//p' /etc/systemd/system/multi-user.target.wants/formation-br0.service | sh -e`)
	testwait.Until(t, time.Minute, "the bridge after a reboot", func() bool {
		_, code := again.sh(`ip addr show dev br0 | grep -q 192.168.201.1/24`)
		return code == 0
	})
	again.validate("validate", 0)
	guest := boot(t, "guest", settings(t), "printf '[Match]\nName=eth0\n[Network]\nDHCP=ipv4\n' >/etc/systemd/network/eth0.network\n"+networkd, func(n *wgtest.Namespace) {
		n.Run("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "tap0", "netns", again.init)
	})
	again.must("ip link set tap0 up master br0")
	testwait.Until(t, time.Minute, "a guest's address", func() bool {
		out, _ := guest.sh("ip -4 addr show dev eth0; ip route")
		return strings.Contains(out, "inet 192.168.201.") && strings.Contains(out, "default via 192.168.201.1")
	})

	m.validate("validate --undo", 0)
	if after := m.state(); after != before {
		t.Errorf("--undo leaves\n%s\nwant\n%s", after, before)
	}
	m.validate("validate --undo", 1, "already undone")
}

// An existing bridge without an address gets one, and survives --undo. A bridge that another tool
// configures is left alone.
func TestFixOfAnExistingBridge(t *testing.T) {
	needNetworkd(t)
	m := boot(t, "there", settings(t), networkd, nil)
	m.must("ip link add br0 type bridge")
	before := m.state()
	m.validate("validate --fix --yes --address 172.30.0.1/24", 0, "^ok       address     172.30.0.1/24")
	m.validate("validate --undo", 0)
	if after := m.state(); after != before {
		t.Errorf("--undo leaves\n%s\nwant\n%s", after, before)
	}
	m.must(`printf '[Match]\nName=br0\n' >/etc/systemd/network/lan.network`)
	before = m.state()
	m.validate("validate --fix --yes", 1, "br0 is configured in /etc/systemd/network/lan.network")
	if after := m.state(); after != before {
		t.Errorf("a refused --fix changed the host from\n%s\nto\n%s", before, after)
	}
}

// The interface through which the machine is reached never becomes a port of the bridge.
func TestUplink(t *testing.T) {
	needNetworkd(t)
	m := boot(t, "uplink", settings(t), networkd, onLAN(t, map[string]string{"wan": "192.0.2.7/24", "ssh": "198.51.100.7/24", "free": ""}))
	m.must("ip route add default via 192.0.2.1")
	before := m.state()
	m.validate("validate --fix --yes --uplink wan", 1, "wan carries the default route")
	m.validate("SSH_CONNECTION='198.51.100.9 1 198.51.100.7 22' validate --fix --yes --uplink ssh", 1, "an SSH session comes in by ssh")
	m.validate("validate --fix --yes --uplink ssh", 1, "ssh has an address")
	m.validate("validate --fix --yes --uplink none", 1, "no interface none")
	m.validate("validate --fix --yes --uplink free", 1, "choose one, such as: --address")
	m.validate("validate --fix --yes --uplink free --address 192.0.2.8/24", 1, "overlaps with 192.0.2.0/24")
	if after := m.state(); after != before {
		t.Fatalf("a refused --fix changed the host from\n%s\nto\n%s", before, after)
	}
	m.validate("validate --fix --yes --uplink free --address 192.168.7.2/24 --range lan", 0, "^ok       uplink      free connects br0", "^ok       forwarding  not needed")
	if out, _ := m.sh("ss -Hlun; cat /etc/systemd/network/*"); strings.Contains(out, ":67") || strings.Contains(out, "DHCPServer") {
		t.Errorf("the host serves DHCP on the uplink's LAN: %s", out)
	}
	m.validate("validate --undo", 0)
	if after := m.state(); after != before {
		t.Errorf("--undo leaves\n%s\nwant\n%s", after, before)
	}
}

func TestFixWithIfupdown(t *testing.T) {
	for _, tool := range []string{"ifup", "dnsmasq"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip("make test-all installs ifupdown and dnsmasq-base, and runs this test")
		}
	}
	dir := settings(t)
	m := boot(t, "ifup", dir, `mkdir -p /run/network /etc/network/interfaces.d /etc/network/if-up.d /etc/network/if-down.d /etc/network/if-pre-up.d /etc/network/if-post-down.d
		echo 'source /etc/network/interfaces.d/*' >/etc/network/interfaces`, nil)
	before := m.state()
	m.validate("validate --fix --yes --range 192.168.200.20-192.168.200.29", 0, "^ok       address     192.168.200.1/24", "^ok       guests .*listens on br0")
	again := boot(t, "ifup2", dir, "mkdir -p /run/network; ifup -a; cat /etc/sysctl.d/*.conf | sysctl -q -p -", nil)
	again.validate("validate", 0)
	again.must("ifdown -a")
	m.validate("validate --undo", 0)
	if after := m.state(); after != before {
		t.Errorf("--undo leaves\n%s\nwant\n%s", after, before)
	}
}
