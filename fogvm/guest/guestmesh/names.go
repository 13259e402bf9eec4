package guestmesh

import (
	"context"
	"net/netip"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/meshaddr"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/dns"
)

// nameServer resolves the names of the owner's instances from verified statements only. Otherwise a
// lying host could send the guest to an address outside the mesh.
type nameServer struct {
	at     netip.Addr
	server *dns.Server
}

// needsDNSPort reports whether an image exposes port 53. It could not listen on 0.0.0.0 beside the
// guest's own DNS server, so its guest gets no mesh names.
func needsDNSPort(cfg guestwire.Config) bool {
	return cfg.Image != "" && len(cfg.Services) == 0 && slices.ContainsFunc(cfg.Expose, func(p guestwire.Port) bool { return p.Port == 53 })
}

func newNameServer(pin Pin, space wg.Space, p project) (*nameServer, error) {
	scope := names.Label(pin.Owner)
	cfg := dns.Config{Zone: pin.Full().Zone, Reverse: []netip.Prefix{space.Prefix4(), space.Prefix6()},
		Servers: []netip.Addr{space.DNS4()}, Scope: func(netip.Addr) string { return scope }}
	if p.isSet() {
		cfg.Aliases = p.resolveAlias
	}
	s, err := dns.New(cfg)
	return &nameServer{space.DNS4(), s}, err
}

// serveNames serves DNS until ctx ends. If that fails, the guest stays on the mesh.
func (m *Mesh) serveNames(ctx context.Context) {
	if err := m.cfg.Names(ctx, m.names.server, m.names.at); err != nil && ctx.Err() == nil {
		m.cfg.Log.Warn("mesh: names", "err", err)
	}
}

// setNames updates the DNS records. The caller must hold m.mu.
func (m *Mesh) setNames(plan addressPlan, parties []reach.Party) {
	addresses := map[string]meshaddr.Pair{string(m.pin.identity()): plan.self.Named}
	for i, p := range parties {
		// A peer without a known location is unreachable from here, so leave it out.
		if _, ok := m.endpoints[wg.Key(p.Key)]; ok && !p.IsNext {
			addresses[string(p.Identity())] = plan.peers[i].Named
		}
	}
	all, problems := names.OfOwner(verifiedNames{m.verifier.currentView(), addresses, m.project}, names.Config{}, m.pin.Owner)
	m.pointToServices(all)
	out := make([]dns.Name, len(all))
	for i, n := range all {
		out[i].Name = n.Name
		for _, t := range n.Targets {
			out[i].Targets = append(out[i].Targets, dns.Target(t))
		}
		for _, p := range n.Ports {
			out[i].Services = append(out[i].Services, dns.Service{Label: p.Service, Port: p.Port})
		}
	}
	if err := m.names.server.Set(out); err != nil {
		problems = append(problems, err)
	}
	for _, p := range problems {
		m.cfg.Log.Debug("mesh: names", "problem", p)
	}
}

// verifiedNames implements names.State from verified statements. addresses is keyed by identity.
type verifiedNames struct {
	roundView
	addresses map[string]meshaddr.Pair
	project   project
}

// Replicas counts the running replicas of a project's service as ready while none is: the
// members of a cluster must find each other to become ready.
func (p verifiedNames) Replicas(spec *appspec.Spec) []reach.Party {
	all := reach.Replicas(p.roundView, *spec)
	serves := func(r reach.Party) bool { return r.Ready && p.addresses[string(r.Identity())].V6.IsValid() }
	if p.project.hasInstance(spec.Name) && !slices.ContainsFunc(all, serves) {
		for i := range all {
			all[i].Ready = p.isRunning(all[i])
		}
	}
	return all
}

func (p verifiedNames) Addresses(of reach.Party) (a4, a6 netip.Addr) {
	at := p.addresses[string(of.Identity())]
	return at.V4, at.V6
}
