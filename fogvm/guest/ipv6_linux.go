package guest

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/internal/nft"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// IPv6 on eth0 serves only outgoing connections.

var gateway6 = netip.MustParseAddr(guestwire.Gateway6)

func connectIPv6(nic netlink.Link) error {
	card, err := net.ParseMAC(guestwire.GatewayMAC)
	if err != nil {
		return err
	}
	if err := netlink.NeighSet(&netlink.Neigh{
		LinkIndex: nic.Attrs().Index, State: netlink.NUD_PERMANENT, IP: gateway6.AsSlice(), HardwareAddr: card,
	}); err != nil {
		return fmt.Errorf("add the IPv6 gateway: %w", err)
	}
	return routeIPv6("eth0", netip.MustParseAddr(guestwire.Address6), gateway6, netip.MustParsePrefix("::/0"))
}

// routeIPv6 gives a link an address, and routes by way of a router, which may be zero.
func routeIPv6(name string, own, router netip.Addr, to ...netip.Prefix) error {
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.AddrReplace(link, &netlink.Addr{IPNet: netlink.NewIPNet(own.AsSlice()), Flags: unix.IFA_F_NODAD})
		for _, p := range to {
			err = errors.Join(err, netlink.RouteReplace(&netlink.Route{LinkIndex: link.Attrs().Index, Dst: ipNet(p), Gw: router.AsSlice()}))
		}
	}
	if err != nil {
		return fmt.Errorf("IPv6 of %s: %w", name, err)
	}
	return nil
}

// connectIPv6 lets a service reach the internet. It gets no route to private addresses, because services
// have only IPv4 on the mesh.
func (n *serviceNetwork) connectIPv6(service, link string) error {
	own := netip.MustParseAddr("fd66:6f72:6d00:126::" + n.addresses[service].String())
	return errors.Join(routeIPv6(link, gateway6, netip.Addr{}, netip.PrefixFrom(own, 128)), n.enter(service, func() error {
		return routeIPv6("eth0", own, gateway6, guestwire.Internet6...)
	}))
}

// forwardIPv6 translates the services' connections to the outside, and forwards nothing else.
func forwardIPv6() error {
	t, err := newRuleTable(nftables.TableFamilyIPv6)
	if err != nil {
		return err
	}
	fromService := nft.MatchLink(expr.MetaKeyIIFNAME, serviceLink)
	t.addChain("outgoing", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, nftables.ChainPriorityNATSource)(fromService, []expr.Any{&expr.Masq{}})
	forward := t.addChain("forward", nftables.ChainTypeFilter, nftables.ChainHookForward, nftables.ChainPriorityFilter)
	forward(fromService, nft.MatchLink(expr.MetaKeyOIFNAME, "eth0"), nft.Accept)
	forward(matchTranslated(), nft.Accept)
	forward(nft.Drop)
	if err := t.commit(); err != nil {
		return err
	}
	return os.WriteFile("/proc/sys/net/ipv6/conf/all/forwarding", []byte("1"), 0)
}
