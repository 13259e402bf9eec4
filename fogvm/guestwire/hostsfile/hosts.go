// Package hostsfile formats a guest's /etc/hosts, and finds the entries that a user has added. It does no I/O.
package hostsfile

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/formthefog/formation/store/run"
)

const (
	Local = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"
	// ownAddress is Debian's address for a machine's own name.
	ownAddress = "127.0.1.1"
)

// Format returns lines of /etc/hosts. Consecutive names of one address share a line, whose first
// name is the canonical one.
func Format(hosts []run.Host) string {
	var b strings.Builder
	for i, h := range hosts {
		if i == 0 || hosts[i-1].Address != h.Address {
			b.WriteString(h.Address + "\t")
		}
		b.WriteString(h.Name)
		if i+1 < len(hosts) && hosts[i+1].Address == h.Address {
			b.WriteString(" ")
		} else {
			b.WriteString("\n")
		}
	}
	return b.String()
}

// parseHosts calls line for each line of /etc/hosts that is not empty or a comment.
func parseHosts(text string, line func(address string, names []string)) {
	for one := range strings.Lines(text) {
		one, _, _ = strings.Cut(one, "#")
		if f := strings.Fields(one); len(f) > 0 {
			line(f[0], f[1:])
		}
	}
}

// Complete adds the missing ones of localhost, extra and the host's name to /etc/hosts of a base.
func Complete(text, hostname string, extra []run.Host) string {
	var have []run.Host
	parseHosts(text, func(address string, names []string) {
		for _, name := range names {
			have = append(have, run.Host{Name: name, Address: address})
		}
	})
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	if !strings.Contains(text, "localhost") {
		text += Local
	}
	text += Format(slices.DeleteFunc(slices.Clone(extra), func(h run.Host) bool { return slices.Contains(have, h) }))
	if !slices.ContainsFunc(slices.Concat(have, extra), func(h run.Host) bool { return h.Name == hostname }) {
		text += ownAddress + "\t" + hostname + "\n"
	}
	return text
}

// AddedHosts returns the entries of a guest's /etc/hosts that the agent does not write by itself,
// and the lines that are no valid entries. own are the names that the guest has had.
func AddedHosts(text string, isImage bool, own ...string) (added []run.Host, invalid []string) {
	parseHosts(text, func(address string, names []string) {
		if len(names) == 1 && slices.Contains(own, names[0]) && (isImage || address == ownAddress) {
			return
		}
		at, err := netip.ParseAddr(address)
		var hosts []run.Host
		for _, name := range names {
			if standard := name == "localhost" || strings.HasPrefix(name, "ip6-"); !standard || at.IsGlobalUnicast() {
				hosts = append(hosts, run.Host{Name: name, Address: address})
			}
		}
		if err != nil || len(names) == 0 || (run.Settings{Hosts: hosts}).Check() != nil {
			invalid = append(invalid, strings.Join(append([]string{address}, names...), " "))
			return
		}
		added = append(added, hosts...)
	})
	return added, invalid
}
