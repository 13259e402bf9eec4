package meshjoin

import (
	"cmp"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/wg/dns"
)

// hostName matches the names that are safe in /etc/hosts and in known_hosts.
var hostName = regexp.MustCompile(`^[a-z0-9][a-z0-9_.-]{0,252}$`)

// fullNames spells out the names that the DNS server answers: each with and without the owner's
// label, the shortest first. IPv4 comes first, for resolvers that return only one address.
// The name of an instance without a ready replica has no address.
func (j Join) fullNames(zone []dns.Name, ipv6 bool) (all []Name) {
	for _, n := range zone {
		var addrs []netip.Addr
		for _, t := range n.Targets {
			addrs = append(addrs, t.Addr4, t.Addr6)
		}
		addrs = slices.DeleteFunc(addrs, func(a netip.Addr) bool { return !a.IsValid() || a.Is6() && !ipv6 })
		slices.SortFunc(addrs, netip.Addr.Compare)
		for _, name := range slices.Compact([]string{strings.TrimSuffix(n.Name, "."+names.Label(j.Owner)), n.Name}) {
			if full := strings.ToLower(name + "." + j.Zone); hostName.MatchString(full) {
				all = append(all, Name{full, addrs})
			}
		}
	}
	dots := func(n Name) int { return strings.Count(n.Name, ".") }
	slices.SortFunc(all, func(a, b Name) int { return cmp.Or(dots(a)-dots(b), strings.Compare(a.Name, b.Name)) })
	return all
}

// shareNames withholds the names that have no address, and those that mean something else to another interface. The
// resolver cannot tell for which owner a program asks, so such a contested name must lead to neither. That holds also
// while only one of the instances is ready.
func shareNames(all []Name, others []Status) (kept, withheld []Name, contested []string) {
	meanings := map[string][]Name{}
	for _, s := range others {
		for _, n := range slices.Concat(s.Names, s.Withheld) {
			meanings[n.Name] = append(meanings[n.Name], n)
		}
	}
	for _, n := range all {
		switch {
		case slices.ContainsFunc(meanings[n.Name], func(o Name) bool { return !slices.Equal(o.Addresses, n.Addresses) }):
			withheld, contested = append(withheld, n), append(contested, n.Name)
		case len(n.Addresses) == 0:
			withheld = append(withheld, n)
		default:
			kept = append(kept, n)
		}
	}
	return kept, withheld, contested
}

// nowhere is an address to which every connection fails at once.
var nowhere = netip.MustParseAddr("255.255.255.255")

// hostsLines also lists the withheld names. A lookup would otherwise tell them to the machine's name servers.
func hostsLines(kept, withheld []Name) (lines []string) {
	for _, n := range kept {
		for _, a := range n.Addresses {
			lines = append(lines, a.String()+" "+n.Name)
		}
	}
	for _, n := range withheld {
		lines = append(lines, nowhere.String()+" "+n.Name)
	}
	return lines
}

// knownHostsLines lists each replica's host key under all names that can lead to the replica. So ssh
// accepts whichever replica of an instance it reaches.
func knownHostsLines(all []Name, peers []meshagent.Peer) (lines []string) {
	namesAt := map[netip.Addr][]string{}
	for _, n := range all {
		for _, a := range n.Addresses {
			namesAt[a] = append(namesAt[a], n.Name)
		}
	}
	for _, p := range peers {
		var hosts []string
		for _, a := range p.Routed {
			hosts = append(hosts, namesAt[a]...)
		}
		slices.Sort(hosts)
		// A replica that is still booting has no key. Encoding it anew drops whatever else the host sent.
		if key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(p.SSHHostKey)); err == nil && len(hosts) > 0 {
			lines = append(lines, strings.Join(slices.Compact(hosts), ",")+" "+strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key))))
		}
	}
	return lines
}
