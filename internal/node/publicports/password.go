package publicports

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/internal/node/sitegate"
	"github.com/formthefog/formation/internal/protocol/sitepass"
)

// passwordRuleOf requires a password if the spec or the secrets do. A delegate can change the spec but no
// secret, and a node may learn either one first.
func (p *Ports) passwordRuleOf(instance string) sitegate.Rule {
	view := p.cfg.View()
	spec, exists := view.Instance(instance)
	isPassword := func(s crdt.Secret) bool { return s.Name == sitepass.SecretName }
	if !exists || spec.Labels[sitepass.Label] == "" && !slices.ContainsFunc(view.Secrets(instance), isPassword) {
		return sitegate.Rule{Deleted: !exists}
	}
	site, _ := policy.SitePort(&spec)
	served := policy.AsServed(view, spec)
	ports := slices.Concat(policy.DomainPorts(&spec), policy.DomainPorts(&served), []int{site.Number})
	return sitegate.Rule{Required: true, Value: p.cfg.Secret(instance, sitepass.SecretName), SitePorts: ports}
}

// Run checks the passwords of sites until ctx ends.
func (p *Ports) Run(ctx context.Context, views <-chan *crdt.View) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return p.gate.Run(ctx) })
	for range views {
		p.gate.Review()
	}
	return g.Wait()
}
