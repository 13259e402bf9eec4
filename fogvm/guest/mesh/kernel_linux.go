package mesh

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/dns"
	"github.com/formthefog/formation/wg/kernel"
	"github.com/formthefog/formation/wg/link"
)

// OpenKernel opens the interface of the guest's kernel, which loads the module
// when there is one.
func OpenKernel(private wg.Key) (Interface, error) {
	dev, err := kernel.Open(kernel.Config{Name: guest.MeshInterface, Key: private, Port: guest.MeshPort})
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
	inTheWay, err := link.Set(link.Config{Name: k.Name(), MTU: guest.MeshMTU, Addresses: own,
		Prefixes: []netip.Prefix{space.Prefix6(), space.Prefix4()}})
	if err == nil && len(inTheWay) > 0 {
		err = fmt.Errorf("the guest reaches %v otherwise than by the mesh", inTheWay)
	}
	return err
}

// resolvConf says whom the guest's programs ask.
const resolvConf = "/etc/resolv.conf"

// ServeNames answers at port 53 of an address, and has the guest's programs ask there
// about everything. A short name is looked for among the owner's instances first; what
// is not the mesh's is passed on to the host. What somebody in the guest has made of
// resolv.conf since it has started stays.
//
// In a project, short names are the project's alone, and the server also answers at
// dockerResolver.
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
	s.Learn()
	s.PassOn(netip.AddrPortFrom(netip.MustParseAddr(guest.Gateway), 53))
	without := "nameserver " + guest.Gateway + "\n"
	if err := exchange(resolvConf, without, with); err != nil {
		return err
	}
	for _, serve := range servers {
		group.Go(serve)
	}
	return errors.Join(group.Wait(), exchange(resolvConf, with, without))
}

// dockerResolver is where Docker answers names. Configurations of nginx and HAProxy name it.
var dockerResolver = netip.MustParseAddr("127.0.0.11")

// resolvText sends programs to one server alone: of several, the C library of Alpine
// believes who answers first, and the host's would deny the mesh's names.
func resolvText(zone string, at netip.Addr) string {
	return "search " + zone + "\nnameserver " + at.String() + "\n"
}

// exchange replaces a file that reads old; another stays as it is.
func exchange(path, old, new string) error {
	text, err := os.ReadFile(path)
	if err != nil || string(text) != old {
		return err
	}
	tmp := path + ".form-mesh"
	if err := os.WriteFile(tmp, []byte(new), 0o644); err != nil {
		return err
	}
	return os.Rename(tmp, path)
}
