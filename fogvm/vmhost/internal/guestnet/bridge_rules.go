package guestnet

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// bridgeRules are the nftables rules of one card: %[1]s is its interface on the host, %[2]s the
// guest's MAC address, and %[3]s that address as a number. Each card has its own tables.
//
// The rules avoid connection tracking, which would track all traffic on all of the operator's
// bridges, and which some kernels lack for bridges. For TCP, the flags distinguish an answer from a
// new connection. For UDP, udp_flows lists the flows that may be answered: the remote address and
// port, and the guest's port.
const bridgeRules = `table netdev %[1]s {
	chain from_guest {
		type filter hook ingress device "%[1]s" priority 0; policy accept;
		# The host itself takes these, past the rules of its bridges.
		ether daddr & ff:ff:ff:ff:ff:f0 == 01:80:c2:00:00:00 drop
	}
}
table bridge %[1]s {
	# The address that the network's DHCP server gave to the guest.
	set leased_address { type ipv4_addr; }
	set udp_flows { type ipv4_addr . inet_service . inet_service; size 16384; flags dynamic,timeout; timeout 3m; }
	set exposed_tcp { type inet_service; %[4]s}
	set exposed_udp { type inet_service; %[5]s}
	set allowed_networks { type ipv4_addr; flags interval; auto-merge; %[6]s}
	chain from_guest {
		type filter hook prerouting priority -200; policy accept;
		iifname != "%[1]s" accept
		ether saddr != %[2]s counter drop
		ether type arp arp saddr ether %[2]s arp saddr ip 0.0.0.0 accept
		ether type arp arp saddr ether %[2]s arp saddr ip @leased_address accept
		ether type != ip counter drop
		udp sport 68 udp dport 67 @th,64,8 1 @th,288,48 %[3]s accept
		ip saddr != @leased_address counter drop
		ip daddr { %[7]s } counter drop
		tcp sport @exposed_tcp tcp flags & (ack | rst) != 0 accept
		ip daddr . udp dport . udp sport @udp_flows accept
		ip protocol udp ip frag-off & 0x1fff != 0 accept
		ip daddr @allowed_networks meta l4proto tcp accept
		ip daddr @allowed_networks meta l4proto udp update @udp_flows { ip daddr . udp dport . udp sport } accept
		counter drop
	}
	chain to_guest {
		type filter hook postrouting priority -200; policy accept;
		oifname != "%[1]s" accept
		ether type arp accept
		ether type != ip counter drop
		udp sport 67 udp dport 68 @th,64,8 2 @th,288,48 %[3]s accept
		ip daddr != @leased_address counter drop
		tcp dport @exposed_tcp accept
		udp dport @exposed_udp update @udp_flows { ip saddr . udp sport . udp dport } accept
		ip saddr . udp sport . udp dport @udp_flows accept
		ip protocol udp ip frag-off & 0x1fff != 0 accept
		ip saddr @allowed_networks tcp flags & (ack | rst) != 0 accept
		counter drop
	}
}
`

// rules returns nft commands that replace the card's rules. The LAN can reach the exposed ports.
// The guest can connect to the allowed networks only; it reaches the internet through its first
// NIC.
func (c *Card) rules(expose []guestwire.Port, allowed []netip.Prefix) string {
	ports := map[string][]string{}
	for _, p := range expose {
		proto := cmp.Or(p.Proto, "tcp")
		ports[proto] = append(ports[proto], strconv.Itoa(p.Port))
	}
	return c.deleteRulesCommands() + fmt.Sprintf(bridgeRules, c.tapName(), c.GuestMAC(), "0x"+strings.ReplaceAll(c.GuestMAC(), ":", ""),
		nftElements(ports["tcp"]), nftElements(ports["udp"]), nftElements(ipv4Texts(allowed)), strings.Join(ipv4Texts(neverRouted), ", "))
}

func (c *Card) deleteRulesCommands() string {
	var b strings.Builder
	for _, family := range []string{"netdev", "bridge"} {
		fmt.Fprintf(&b, "add table %[1]s %[2]s\ndelete table %[1]s %[2]s\n", family, c.tapName())
	}
	return b.String()
}

// addressRules allows the guest to send from address a only. A zero address allows none.
func (c *Card) addressRules(a netip.Addr) string {
	out := "flush set bridge " + c.tapName() + " leased_address\n"
	if a.IsValid() {
		out += "add element bridge " + c.tapName() + " leased_address { " + a.String() + " }\n"
	}
	return out
}

// nftElements returns the elements clause of a set. nft rejects an empty clause.
func nftElements(all []string) string {
	if len(all) == 0 {
		return ""
	}
	slices.Sort(all)
	return "elements = { " + strings.Join(slices.Compact(all), ", ") + " }; "
}

func ipv4Texts(all []netip.Prefix) (out []string) {
	for _, p := range all {
		if p.Addr().Is4() {
			out = append(out, p.Masked().String())
		}
	}
	return out
}
