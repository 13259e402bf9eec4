package servers

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/tools"
)

// Limits of a server. Space and memory are in KiB, as df counts.
const (
	minLibc        = 34 // of glibc 2
	installSpace   = 1 << 20
	upgradeSpace   = 512 << 10
	minDataSpace   = 2 << 20
	smallDataSpace = 10 << 20
	smallMemory    = 900 << 10
	// Sessions and tickets expire too early or late beyond maxSkew. form doctor has the same limits.
	maxSkew     = 5 * time.Minute
	notableSkew = 30 * time.Second
)

// refuse returns the error of a plan. host names the server.
func refuse(host, format string, args ...any) *usererr.Error {
	return usererr.Errorf(api.ExitFailed, "%s %s; nothing was changed", host, fmt.Sprintf(format, args...))
}

// checkSystem returns an error if the package cannot run on the server. now is this machine's time.
func checkSystem(host string, f facts, now time.Time) (warnings []string, err error) {
	const supported = "use a server with Debian 12 or Ubuntu 22.04, or later, on amd64 or arm64"
	system := cmp.Or(f.text("system"), f.text("kernel"), "an unknown system")
	var libc int
	_, libcErr := fmt.Sscanf(f.text("libc"), "glibc 2.%d", &libc)
	skew := time.Unix(f.number("time"), 0).Sub(now).Round(time.Second)
	clock := fmt.Sprintf("has a clock that differs from this machine's by %s", skew.Abs())
	const setClock = "set the clock that is wrong; on Linux: timedatectl set-ntp true"
	switch {
	case !f.has("apt") || !f.has("dpkg-arch"):
		return nil, refuse(host, "runs %s, which has no apt", system).Hint(supported).Hint("or run formd without the package: docs/how-to/add-servers.md")
	case tools.QEMU(f.arch()).Name == "":
		return nil, refuse(host, "has the architecture %s, and nodes run only on amd64 and arm64", f.arch()).Hint(supported)
	case libcErr != nil || libc < minLibc:
		return nil, refuse(host, "runs %s, which is too old for the package", system).Hint(supported)
	case !f.has("systemd"):
		return nil, refuse(host, "does not run systemd, which the package needs to keep the node running").
			Hint("use a server or a full VM instead of a container").Hint("or start formd yourself: docs/how-to/add-servers.md")
	case f.has("own-unit"):
		return nil, refuse(host, "has a formd that is not from the package").
			Hint("stop it, and remove /etc/systemd/system/formd.service and /usr/local/bin/formd; its data folder can stay")
	case skew.Abs() > maxSkew:
		return nil, refuse(host, "%s", clock).Hint(setClock)
	case skew.Abs() > notableSkew:
		warnings = append(warnings, host+" "+clock+"\nhint: "+setClock)
	}
	return warnings, nil
}

// checkSpace returns an error if the package or a new node's data would not fit.
func checkSpace(host string, f facts, data string, installs, isNew bool) (warnings []string, err error) {
	need := int64(installSpace)
	if version, _ := f.installed(); version != "" {
		need = upgradeSpace
	}
	for _, place := range []struct {
		fact, path string
		need       int64
		applies    bool
	}{{"free-usr", "/usr", need, installs}, {"free-stage", "/var/cache", upgradeSpace, installs}, {"free-data", data, minDataSpace, isNew}} {
		if free := f.number(place.fact); place.applies && free >= 0 && free < place.need {
			e := refuse(host, "has %s free for %s, and needs %s", phrase.Bytes(uint64(free)<<10), place.path, phrase.Bytes(uint64(place.need)<<10)).
				Hint("free some space there")
			if place.path == data {
				e.Hint("or put the node's data on another disk: --set data=/srv/formd")
			}
			return nil, e
		}
	}
	if free := f.number("free-data"); isNew && free >= 0 && free < smallDataSpace {
		warnings = append(warnings, fmt.Sprintf("%s has only %s free for %s, so few apps will fit", host, phrase.Bytes(uint64(free)<<10), data))
	}
	if memory := f.number("memory"); isNew && memory >= 0 && memory < smallMemory {
		warnings = append(warnings, fmt.Sprintf("%s has only %s of memory, so few apps will fit", host, phrase.Bytes(uint64(memory)<<10)))
	}
	return warnings, nil
}

// firewallHints tell how to open ports, such as "80/tcp".
func firewallHints(f facts, ports ...string) []advice.Text {
	provider := "open " + strings.Join(ports, " and ") + " in the firewall or security group of the server's provider"
	var commands []string
	for _, p := range ports {
		number, protocol, _ := strings.Cut(p, "/")
		switch f.text("firewall") {
		case "ufw":
			commands = append(commands, "sudo ufw allow "+p)
		case "firewalld":
			commands = append(commands, "sudo firewall-cmd --add-port="+p, "sudo firewall-cmd --permanent --add-port="+p)
		case "iptables":
			commands = append(commands, fmt.Sprintf("sudo iptables -I INPUT -p %s --dport %s -j ACCEPT", protocol, number))
			if f.has("blocks-ipv6") {
				commands = append(commands, fmt.Sprintf("sudo ip6tables -I INPUT -p %s --dport %s -j ACCEPT", protocol, number))
			}
		case "nftables":
			commands = append(commands, fmt.Sprintf("%s dport %s accept", protocol, number))
		}
	}
	also := advice.Textf("also %s, if it has one", provider)
	switch f.text("firewall") {
	case "":
		return []advice.Text{advice.Plain(provider)}
	case "iptables": // its rules end with a reboot
		if !f.has("saves-rules") {
			commands = append(commands, "sudo apt-get install iptables-persistent")
		}
		commands = append(commands, "sudo netfilter-persistent save")
	case "nftables":
		return []advice.Text{advice.Plain("add this to the input chain in /etc/nftables.conf, and reload nftables: " + strings.Join(commands, "; ")), also}
	}
	return []advice.Text{advice.Plain("on the server: " + strings.Join(commands, " && ")), also}
}

// blameFirewall ends a sentence about a port that does not answer.
func blameFirewall(f facts) string {
	if name := f.text("firewall"); name != "" {
		return "its firewall (" + name + ") probably blocks that"
	}
	return "the server shows no firewall of its own, so its provider or a router probably blocks that"
}
