package meshjoin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshagent"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/whole"
	"github.com/formthefog/formation/wg/dns"
	"github.com/formthefog/formation/wg/embedded"
	"github.com/formthefog/formation/wg/link"
	"github.com/formthefog/formation/wg/splitdns"
)

// meshInterface is a network interface on the mesh, with its routes and DNS server.
type meshInterface struct {
	Config
	mesh           *meshagent.Mesh
	names          *dns.Server
	resolver       *resolver
	log            *slog.Logger
	conflictLogged bool   // an address conflict has been logged
	noIPv6         bool   // the machine has only IPv4
	written        []byte // the content of the status file
}

// Run runs a device's interface until ctx ends or [Stop] is called. It needs root.
func Run(ctx context.Context, cfg Config) error {
	place, err := cfg.Location()
	if err != nil {
		return err
	}
	service, err := splitdns.New(splitdns.Config{State: place.File("dns")})
	if err != nil {
		return err
	}
	if err := os.MkdirAll(statusDir, 0o755); err != nil {
		return err
	}
	if err := os.Chmod(statusDir, 0o755); err != nil { // whatever the umask is
		return err
	}
	socket, err := place.Listen()
	if err != nil {
		return err
	}
	// The socket closes before the interface has undone its changes, so Stop waits for this lock too.
	unlock, err := place.Lock(ctx, runLock)
	if err != nil {
		return errors.Join(err, socket.Close())
	}
	defer unlock()
	n := &meshInterface{Config: cfg, log: cfg.MeshAgent.Log}
	if err := errors.Join(service.Undo(ctx), Clean()); err != nil {
		n.log.Warn("cannot remove the names of an earlier interface", "err", err)
	}
	cfg.MeshAgent.TUN = cfg.openTUN
	if n.mesh, err = meshagent.New(cfg.MeshAgent); err != nil {
		return errors.Join(err, socket.Close())
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		defer cancel() // Stop has ended the mesh agent
		return meshagent.Serve(ctx, n.mesh, socket, 0)
	})
	g.Go(func() (err error) {
		serve, err := n.mesh.Device().ListenControl() // before Up: the next command may be wg show
		if err != nil {
			return err
		}
		g.Go(func() error { return serve(ctx) })
		if err := n.bringUp(ctx, g, service); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, n.withdraw(ctx)) }()
		if err := n.publish(ctx, false); err != nil {
			return err
		}
		g.Go(func() error { return cfg.Up(ctx) })
		n.followPeers(ctx)
		return nil
	})
	return g.Wait()
}

// openTUN creates the interface. It accepts only packets for its own addresses, and without
// Incoming only replies, because the operator of a host can impersonate its replicas.
func (j Join) openTUN(own []netip.Addr) (tun.Device, error) {
	d, err := tun.CreateTUN(j.Interface, meshagent.MTU)
	if err != nil {
		return nil, fmt.Errorf("cannot create %s, which needs /dev/net/tun and, in a container, the capability NET_ADMIN: %w", j.Interface, err)
	}
	only := &embedded.DestinationFilter{Device: d}
	only.Set(own)
	if j.Incoming {
		return only, nil
	}
	return embedded.NewReplyFilter(only, meshagent.Boottime), nil
}

// addresses returns the interface's addresses, IPv6 first.
func (n *meshInterface) addresses() []netip.Addr {
	return slices.DeleteFunc(n.mesh.Addresses(), func(a netip.Addr) bool { return a.Is6() && n.noIPv6 })
}

func (n *meshInterface) bringUp(ctx context.Context, g *errgroup.Group, service *splitdns.Resolver) (err error) {
	if err := n.applyRoutes(); err != nil {
		return err
	}
	scope, server := names.Label(n.Owner), n.addresses()[:1]
	n.names, err = dns.New(dns.Config{Zone: n.Zone, Reverse: []netip.Prefix{n.mesh.Space().Prefix4(), n.mesh.Space().Prefix6()},
		Servers: server, Scope: func(netip.Addr) string { return scope }})
	if err != nil {
		return err
	}
	at := netip.AddrPortFrom(server[0], 53).String()
	udp, err := net.ListenPacket("udp", at)
	if err != nil {
		return fmt.Errorf("DNS server: %w", err)
	}
	tcp, err := net.Listen("tcp", at)
	if err != nil {
		return errors.Join(fmt.Errorf("DNS server: %w", err), udp.Close())
	}
	g.Go(func() error { return n.names.Run(ctx, udp, tcp) })
	n.resolver = &resolver{service: service, log: n.log, probe: Name{n.ownName() + "." + n.Zone, n.mesh.Addresses()},
		want: splitdns.Want{Interface: n.Interface, Servers: server, Domains: []string{n.Zone}}}
	return nil
}

// neighbourInterval is the longest time between two looks at the names of the other interfaces.
const neighbourInterval = 5 * time.Second

// followPeers also runs after a failed request to a node. A route that was set before the machine
// had its network may be the reason for the failure.
func (n *meshInterface) followPeers(ctx context.Context) {
	for asked := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(neighbourInterval):
		case <-n.mesh.PeersChanged():
			asked = true
			if err := n.applyRoutes(); err != nil {
				n.log.Warn("cannot update the mesh routes", "err", err)
			}
		}
		if err := n.publish(ctx, asked); err != nil {
			n.log.Warn("cannot publish the mesh names", "err", err)
		}
	}
}

// publish updates the names, the host keys and the status. asked is false before the first request
// to a node has ended.
func (n *meshInterface) publish(ctx context.Context, asked bool) error {
	s := Status{Join: n.Join, Addresses: n.addresses(), Program: n.Program}
	peers, err := n.mesh.Peers()
	s.Synced = asked && err == nil
	if err != nil {
		s.Problem = fmt.Sprintf("%.300s", strings.ReplaceAll(err.Error(), "\n", "; "))
		s.Revoked = errors.Is(err, meshagent.ErrUnlisted) || codes.Of(err) == codes.NotDevice
	}
	zone, problems := n.mesh.Names()
	own := n.mesh.Addresses()
	zone = append(zone, dns.Name{Name: n.ownName(), Targets: []dns.Target{{Addr6: own[0], Addr4: own[1]}}})
	if err := errors.Join(append(problems, n.names.Set(zone))...); err != nil {
		n.log.Debug("cannot serve some mesh names", "problem", err)
	}
	var failed error
	if !n.NoDNS {
		others, err := Running()
		others = slices.DeleteFunc(others, func(o Status) bool { return o.NoDNS || o.Zone != n.Zone || o.Interface == n.Interface })
		s.Names, s.Withheld, s.Yielded = shareNames(n.fullNames(zone, !n.noIPv6), others)
		followsAnother := slices.ContainsFunc(others, func(o Status) bool { return o.Interface < n.Interface })
		n.resolver.sync(ctx, hostsLines(s.Names, s.Withheld), len(s.Yielded) > 0 || followsAnother)
		s.Resolver, s.ResolverProblem = n.resolver.by, n.resolver.problem
		failed = errors.Join(err, markedFile(KnownHosts).Set(n.Interface, knownHostsLines(s.Names, peers)))
	}
	b, err := json.Marshal(s)
	if err == nil && !bytes.Equal(b, n.written) {
		if err = whole.Write(statusFile(n.Interface), b, 0o644); err == nil {
			n.written = b
		}
	}
	return errors.Join(failed, err)
}

// withdraw undoes publish.
func (n *meshInterface) withdraw(ctx context.Context) error {
	err := os.Remove(statusFile(n.Interface))
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if n.NoDNS {
		return err
	}
	return errors.Join(err, n.resolver.undo(ctx), markedFile(KnownHosts).Set(n.Interface, nil))
}

func (n *meshInterface) applyRoutes() error {
	peers, _ := n.mesh.Peers() // the mesh logs its own problems
	c := link.Config{Name: n.Interface, MTU: meshagent.MTU, Addresses: n.mesh.Addresses(),
		Prefixes: []netip.Prefix{n.mesh.Space().Prefix6(), n.mesh.Space().Prefix4()}, Host: true, NoIPv6: func() {
			if !n.noIPv6 {
				n.noIPv6 = true
				n.log.Warn("IPv6 is disabled on this machine; the mesh uses only IPv4")
			}
		}}
	for _, p := range peers {
		c.Peers = append(c.Peers, p.Routed...)
	}
	inTheWay, err := link.Set(c)
	if err == nil && len(inTheWay) > 0 && !n.conflictLogged {
		n.conflictLogged = true
		n.log.Warn("this machine already has routes for some mesh addresses; leaving them unchanged", "prefixes", inTheWay)
	}
	return err
}
