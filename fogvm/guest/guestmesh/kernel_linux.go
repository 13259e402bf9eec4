package guestmesh

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/dns"
	"github.com/formthefog/formation/wg/kernel"
	"github.com/formthefog/formation/wg/link"
)

// OpenKernel opens the kernel's WireGuard interface. The kernel loads the module if it needs to.
func OpenKernel(private wg.Key) (Interface, error) {
	dev, err := kernel.Open(kernel.Config{Name: guestwire.MeshInterface, Key: private, Port: guestwire.MeshPort})
	if errors.Is(err, kernel.ErrUnsupported) {
		return nil, fmt.Errorf("the guest is not on the mesh: its base has no kernel module wireguard, or no modprobe to load it: %w", err)
	}
	if err != nil {
		return nil, err
	}
	return kernelInterface{dev}, nil
}

type kernelInterface struct{ *kernel.Device }

func (k kernelInterface) Address(own []netip.Addr, space wg.Space) error {
	return k.addressWithSources(own, nil, nil, space)
}

var _ sourceRouter = kernelInterface{}

func (k kernelInterface) addressWithSources(own []netip.Addr, sources map[netip.Addr]netip.Addr, mtus map[netip.Addr]int, space wg.Space) error {
	inTheWay, err := link.Set(link.Config{Name: k.Name(), MTU: guestwire.MeshMTU, Addresses: own, Sources: sources, MTUs: mtus,
		Prefixes: []netip.Prefix{space.Prefix6(), space.Prefix4()}})
	if err == nil && len(inTheWay) > 0 {
		err = fmt.Errorf("the guest has other routes to %v, which bypass the mesh", inTheWay)
	}
	return err
}

var _ serviceRouter = kernelInterface{}

func (k kernelInterface) routeLike(address, peer netip.Addr) error {
	routes, err := netlink.RouteGet(peer.AsSlice())
	if err != nil || len(routes) == 0 {
		return err
	}
	return netlink.RouteReplace(&netlink.Route{
		LinkIndex: routes[0].LinkIndex, Dst: netlink.NewIPNet(address.AsSlice()), Src: routes[0].Src, Scope: netlink.SCOPE_LINK,
	})
}

const resolvConf = "/etc/resolv.conf"

// ServeNames serves DNS on port 53 of at, and points resolv.conf there. A short name is looked up
// among the owner's instances first. Names outside the mesh are forwarded to the host. A
// resolv.conf that was edited since the boot is left alone.
//
// In a project, short names resolve only within the project, and the server also listens on
// dockerResolver. A search domain alone would not do: two projects could not each have a db, and
// programs such as nginx ignore the search list.
func ServeNames(ctx context.Context, s *dns.Server, at netip.Addr) error {
	addresses, with := []netip.Addr{at}, resolvText(s.Zone(), at)
	if s.HasAliases() {
		addresses, with = append(addresses, dockerResolver), "nameserver "+at.String()+"\n"
	}
	group, ctx := errgroup.WithContext(ctx)
	var servers []func() error
	for _, a := range addresses {
		address := netip.AddrPortFrom(a, 53).String()
		udp, err := net.ListenPacket("udp", address)
		if err != nil {
			return err
		}
		defer udp.Close()
		tcp, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}
		defer tcp.Close()
		servers = append(servers, func() error { return s.Run(ctx, udp, tcp) })
	}
	s.StartWarmUp()
	s.ForwardTo(netip.AddrPortFrom(netip.MustParseAddr(guestwire.Gateway), 53))
	without := "nameserver " + guestwire.Gateway + "\n"
	if err := replaceIfUnchanged(resolvConf, without, with); err != nil {
		return err
	}
	for _, serve := range servers {
		group.Go(serve)
	}
	return errors.Join(group.Wait(), replaceIfUnchanged(resolvConf, with, without))
}

// dockerResolver is Docker's DNS address, which configurations of nginx and HAProxy often name.
var dockerResolver = netip.MustParseAddr("127.0.0.11")

// resolvText names only one server. With several, Alpine's C library uses the first answer, and the
// host's server would deny the mesh's names.
func resolvText(zone string, at netip.Addr) string {
	return "search " + zone + "\nnameserver " + at.String() + "\n"
}

func replaceIfUnchanged(path, old, new string) error {
	text, err := os.ReadFile(path)
	if err != nil || string(text) != old {
		return err
	}
	tmp := path + guestwire.DraftSuffix
	if err := os.WriteFile(tmp, []byte(new), 0o644); err != nil {
		return err
	}
	return errors.Join(os.Rename(tmp, path), guest.RecordWritten(path, new))
}
