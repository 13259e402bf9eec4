package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strconv"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/formthefog/formation/cmd/internal/agent"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/wg/dns"
	"github.com/formthefog/formation/wg/embedded"
	"github.com/formthefog/formation/wg/link"
	"github.com/formthefog/formation/wg/splitdns"
)

// meshInterface is a network interface on the mesh, with its routes and DNS server.
type meshInterface struct {
	name           string
	mesh           *agent.Mesh
	names          *dns.Server
	log            *slog.Logger
	state          string    // file that records the changes to the resolver
	conflictLogged bool      // an address conflict has been logged
	noIPv6         sync.Once // logs that the interface has only IPv4
}

// runInterface runs a device's interface until ctx ends or form net leave stops it. It calls ready
// once the interface is up.
func (a *app) runInterface(ctx context.Context, l agentLaunch, o joinOptions, ready func(joinAnswer) error) (err error) {
	log := slog.New(slog.NewTextHandler(a.stderr, &slog.HandlerOptions{Level: slog.LevelInfo}))
	cfg, device, err := l.agentConfig(log)
	if err != nil {
		return err
	}
	place, err := agent.LocationIn(joinDir, cfg.Identity)
	if err != nil {
		return err
	}
	socket, err := place.Listen()
	if err != nil {
		return err
	}
	cfg.TUN = o.openTUN
	m, err := agent.New(cfg)
	if err != nil {
		return errors.Join(err, socket.Close())
	}
	n := &meshInterface{name: o.name, mesh: m, log: log, state: place.File("dns")}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		defer cancel() // form net leave has stopped the agent
		return agent.Serve(ctx, m, socket, 0)
	})
	g.Go(func() error {
		serve, err := m.Device().ListenControl() // before ready: the next command may be wg show
		if err != nil {
			return err
		}
		g.Go(func() error { return serve(ctx) })
		if err := n.bringUp(ctx, l, !o.noDNS, g); err != nil {
			return err
		}
		if err := ready(joinAnswer{Interface: o.name, Address: m.Address().String(), Device: cfg.Identity.Device}); err != nil {
			log.Warn("cannot report readiness to the parent process", "err", err)
		}
		return n.followPeers(ctx)
	})
	return errors.Join(g.Wait(), device.Close())
}

// openTUN creates the interface. It accepts only packets for its own addresses, and without
// --incoming only replies, because the operator of a host can impersonate its replicas.
func (o joinOptions) openTUN(own []netip.Addr) (tun.Device, error) {
	d, err := tun.CreateTUN(o.name, agent.MTU)
	if err != nil {
		return nil, err
	}
	only := &embedded.DestinationFilter{Device: d}
	only.Set(own)
	if o.incoming {
		return only, nil
	}
	return embedded.NewReplyFilter(only, agent.Boottime), nil
}

func (n *meshInterface) bringUp(ctx context.Context, l agentLaunch, resolver bool, g *errgroup.Group) (err error) {
	if err := n.applyRoutes(); err != nil {
		return err
	}
	scope := names.Label(l.Owner)
	n.names, err = dns.New(dns.Config{Zone: l.Full().Zone, Reverse: []netip.Prefix{n.mesh.Space().Prefix4(), n.mesh.Space().Prefix6()},
		Servers: []netip.Addr{n.mesh.Address()}, Scope: func(netip.Addr) string { return scope }})
	if err != nil {
		return err
	}
	at := net.JoinHostPort(n.mesh.Address().String(), strconv.Itoa(53))
	udp, err := net.ListenPacket("udp", at)
	if err != nil {
		return fmt.Errorf("DNS server: %w", err)
	}
	tcp, err := net.Listen("tcp", at)
	if err != nil {
		return errors.Join(fmt.Errorf("DNS server: %w", err), udp.Close())
	}
	g.Go(func() error { return n.names.Run(ctx, udp, tcp) })
	if resolver {
		return n.configureResolver(ctx, l.Full().Zone, g)
	}
	return nil
}

// configureResolver sends this machine's queries for the mesh's zone to the interface, until ctx
// ends.
func (n *meshInterface) configureResolver(ctx context.Context, zone string, g *errgroup.Group) error {
	r, err := splitdns.New(splitdns.Config{State: n.state})
	if err != nil {
		return err
	}
	want := splitdns.Want{Interface: n.name, Servers: []netip.Addr{n.mesh.Address()}, Domains: []string{zone}}
	by, err := r.Set(ctx, want)
	if errors.Is(err, splitdns.ErrUnsupported) {
		n.log.Warn("cannot configure this machine to resolve mesh names", "err", err, "hint", r.Manual(want))
		return nil
	}
	if err != nil {
		return err
	}
	n.log.Info("mesh names are resolved", "by", by)
	g.Go(func() error {
		<-ctx.Done()
		return r.Undo(context.WithoutCancel(ctx))
	})
	return nil
}

// restoreResolver undoes the changes that a killed process made to this machine's resolver.
func restoreResolver(ctx context.Context, state string) error {
	r, err := splitdns.New(splitdns.Config{State: state})
	if err != nil {
		return err
	}
	return r.Undo(ctx)
}

func (n *meshInterface) followPeers(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-n.mesh.PeersChanged():
		}
		if err := n.applyRoutes(); err != nil {
			n.log.Warn("cannot update the mesh routes", "err", err)
		}
		all, problems := n.mesh.Names()
		if err := n.names.Set(all); err != nil {
			problems = append(problems, err)
		}
		for _, p := range problems {
			n.log.Debug("cannot serve a mesh name", "problem", p)
		}
	}
}

func (n *meshInterface) applyRoutes() error {
	peers, _ := n.mesh.Peers() // the mesh logs its own problems
	c := link.Config{Name: n.name, MTU: agent.MTU, Addresses: n.mesh.Addresses(), Prefixes: []netip.Prefix{n.mesh.Space().Prefix6(), n.mesh.Space().Prefix4()}, Host: true, NoIPv6: func() {
		n.noIPv6.Do(func() { n.log.Warn("IPv6 is disabled on this machine; the mesh uses only IPv4") })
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
