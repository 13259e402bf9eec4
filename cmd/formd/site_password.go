package main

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
func (d *formd) passwordRuleOf(instance string) sitegate.Rule {
	view := d.state.View()
	spec, exists := view.Instance(instance)
	isPassword := func(s crdt.Secret) bool { return s.Name == sitepass.SecretName }
	if !exists || spec.Labels[sitepass.Label] == "" && !slices.ContainsFunc(view.Secrets(instance), isPassword) {
		return sitegate.Rule{Deleted: !exists}
	}
	site, _ := policy.SitePort(&spec)
	served := policy.AsServed(view, spec)
	ports := slices.Concat(policy.DomainPorts(&spec), policy.DomainPorts(&served), []int{site.Number})
	return sitegate.Rule{Required: true, Value: d.secrets.CurrentValue(instance, sitepass.SecretName), SitePorts: ports}
}

// runSiteGate checks the passwords of sites until ctx ends.
func (d *formd) runSiteGate(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return d.public.gate.Run(ctx) })
	for range d.state.Watch(ctx) {
		d.public.gate.Review()
	}
	return g.Wait()
}
