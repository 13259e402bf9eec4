package servers

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/multiformats/go-multiaddr/net"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
)

// reachTimeout is how long a port may stay silent before it counts as blocked.
const reachTimeout = 10 * time.Second

// maxCandidates limits the addresses of a node that are tried at once.
const maxCandidates = 8

// splitAddr splits /ip4/ADDRESS/REST. The address is invalid for any other multiaddr.
func splitAddr(multiaddr string) (ip netip.Addr, rest string) {
	parts := strings.SplitN(multiaddr, "/", 4)
	if len(parts) == 4 && parts[0] == "" && (parts[1] == "ip4" || parts[1] == "ip6") {
		ip, _ = netip.ParseAddr(parts[2])
		rest = parts[3]
	}
	return ip, rest
}

func isPublic(ip netip.Addr) bool {
	m, err := manet.FromIP(ip.AsSlice())
	return err == nil && manet.IsPublicAddr(m)
}

func isAddrOf(multiaddr string, node stmt.Key) bool {
	return strings.HasSuffix(multiaddr, "/p2p/"+node.String())
}

// listCandidates returns the addresses at which this machine may reach a node, best first. A node behind NAT
// does not know the addresses that ssh uses, so its ports are tried there too.
func listCandidates(bySSH []netip.Addr, published []string) (out []string) {
	published = slices.DeleteFunc(slices.Clone(published), func(a string) bool {
		ip, _ := splitAddr(a)
		return !ip.IsValid() || strings.Contains(a, "/p2p-circuit")
	})
	add := func(ip netip.Addr, rest string) {
		family := "/ip6/"
		if ip.Is4() {
			family = "/ip4/"
		}
		if a := family + ip.String() + "/" + rest; !slices.Contains(out, a) && len(out) < maxCandidates {
			out = append(out, a)
		}
	}
	for _, transport := range []string{"tcp/", "udp/"} {
		for _, ip := range bySSH {
			for _, a := range published {
				if _, rest := splitAddr(a); strings.HasPrefix(rest, transport) {
					add(ip, rest)
				}
			}
		}
	}
	for _, a := range published {
		if ip, rest := splitAddr(a); !ip.IsLoopback() {
			add(ip, rest)
		}
	}
	return out
}

// firstAnswering returns the first of the addresses at which the node answers, or "".
func firstAnswering(ctx context.Context, addrs []string) string {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	var dials sync.WaitGroup
	defer dials.Wait()
	defer cancel()
	results := make([]chan error, len(addrs))
	for i, a := range addrs {
		results[i] = make(chan error, 1)
		dials.Go(func() {
			_, _, err := p2p.Discover(ctx, a)
			results[i] <- err
		})
	}
	for i, a := range addrs {
		if <-results[i] == nil {
			return a
		}
	}
	return ""
}

// portsOf returns the ports in a node's addresses, such as "51820/tcp".
func portsOf(addrs []string) (ports []string) {
	for _, a := range listCandidates([]netip.Addr{netip.IPv4Unspecified()}, addrs) {
		_, rest := splitAddr(a)
		if parts := strings.Split(rest, "/"); len(parts) > 1 && !slices.Contains(ports, parts[1]+"/"+parts[0]) {
			ports = append(ports, parts[1]+"/"+parts[0])
		}
	}
	return ports
}

// closedPorts returns the TCP ports that do not answer, such as "80/tcp".
func closedPorts(ctx context.Context, ip netip.Addr, ports []uint16) []string {
	closed := make([]string, len(ports))
	var dials sync.WaitGroup
	for i, port := range ports {
		dials.Go(func() {
			conn, err := (&net.Dialer{Timeout: reachTimeout}).DialContext(ctx, "tcp", netip.AddrPortFrom(ip, port).String())
			if err != nil {
				closed[i] = tcpPort(port)
				return
			}
			_ = conn.Close() // nothing was sent
		})
	}
	dials.Wait()
	return slices.DeleteFunc(closed, func(port string) bool { return port == "" })
}

// mergeAddrs joins lists of addresses for a ticket. Of two nodes at one address, the first stays.
func mergeAddrs(lists ...[]string) (out []string) {
	endpoint := func(a string) string { return a[:max(0, strings.LastIndex(a, "/p2p/"))] }
	for _, a := range slices.Concat(lists...) {
		if len(out) < stmt.MaxBootstrap && !slices.ContainsFunc(out, func(o string) bool { return endpoint(o) == endpoint(a) }) && a != "" {
			out = append(out, a)
		}
	}
	return out
}

// currentAddrs returns the addresses for the founder's ticket: the known ones, except those of removed nodes,
// and one for each other live node. Every command tries them in turn, so more would slow it down.
func currentAddrs(ctx context.Context, c *client.Client, known []string) (addrs []string, err error) {
	live, err := admin.AddressTicket(ctx, c)
	if err != nil {
		return nil, err
	}
	for _, a := range slices.Concat(known, live.Bootstrap) {
		node, err := stmt.ParseKey(a[strings.LastIndex(a, "/")+1:])
		if err != nil || slices.ContainsFunc(addrs, func(a string) bool { return isAddrOf(a, node) }) {
			continue
		}
		if removed, err := admin.IsRemoved(ctx, c, node); err != nil {
			return nil, err
		} else if !removed {
			addrs = mergeAddrs(addrs, []string{a})
		}
	}
	return addrs, nil
}
