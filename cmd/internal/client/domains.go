package client

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/owndomain"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/sitepass"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/domain/typed"
)

// PlanDomains returns the domains that spec has after an edit. It refuses a change by a limited key. It emits
// nothing about an edit that it refuses.
func (c *Client) PlanDomains(ctx context.Context, e owndomain.Edit, spec crdt.Spec, mine []crdt.Spec) ([]string, error) {
	var remarks []progress.Event
	domains, err := e.Apply(progress.WithObserver(ctx, func(e progress.Event) { remarks = append(remarks, e) }), spec, mine)
	if err != nil {
		return nil, err
	}
	if !slices.Equal(domains, spec.Domains) {
		if limited, err := c.hasLimitedKey(); err != nil {
			return nil, err
		} else if limited {
			return nil, usererr.Errorf(api.ExitNotAllowed, "only the owner's own key can change the domains of %s", spec.Name).
				Hint("run the command once with the owner's key; this key can then ship with the same domains")
		}
	}
	for _, remark := range remarks {
		progress.Emit(ctx, remark)
	}
	warnDomainPassword(ctx, spec, domains)
	return domains, nil
}

// RestoreDomainsAfterUndo signs the domains again that an undone ship has removed or changed. Nodes cannot,
// because only the owner signs domains. It warns if that fails, and returns e with what still differs.
func (c *Client) RestoreDomainsAfterUndo(ctx context.Context, e *usererr.Error, i api.Instance, p *ShipPlan) *usererr.Error {
	now, shipped := p.After.Domains, domain.Rules(p.After.Domains)
	lost := slices.DeleteFunc(domain.Rules(p.Before.Domains), func(r domain.Rule) bool { return slices.Contains(shipped, r) })
	if len(lost) > 0 {
		if returned, err := c.restoreDomains(ctx, i, lost, now); err != nil {
			progress.Warn(ctx, owndomain.Kind, "%s does not get its earlier domains back: %v", i.Name, err)
		} else if !slices.Equal(returned, now) {
			now = returned
			progress.Note(ctx, owndomain.Kind, "%s gets back the domains that the failed release removed or changed", i.Name)
		}
	}
	return owndomain.ExplainUndo(e, i.Name, p.Before.Domains, now)
}

// restoreDomains adds rules to an instance that still has the expected domains, and returns all its domains.
func (c *Client) restoreDomains(ctx context.Context, i api.Instance, rules []domain.Rule, expected []string) ([]string, error) {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return nil, err
	}
	spec, _ := FindSpec(au, i.ID)
	if !slices.Equal(spec.Domains, expected) {
		return nil, ErrStalePlan
	}
	served := spec
	if spec.HasFallback() { // the rules must fit the release that serves
		served.Expose = spec.Fallback.Expose
	}
	domains, err := c.PlanDomains(ctx, owndomain.Edit{Restore: rules}, served, au.Instances())
	if err != nil || slices.Equal(domains, expected) {
		return domains, err
	}
	raws, err := au.Set(i.ID, func(s *crdt.Spec) { s.Domains = domains })
	if err == nil {
		_, err = c.API().Submit(ctx, raws)
	}
	if err != nil {
		return nil, err
	}
	return domains, c.LearnSigned(ctx, au, i.ID)
}

// warnDomainPassword warns about each plain public port that new domains put behind the site's password.
func warnDomainPassword(ctx context.Context, spec crdt.Spec, domains []string) {
	if spec.Labels[sitepass.Label] == "" {
		return
	}
	site, _ := policy.SitePort(&spec)
	guarded := append(policy.DomainPorts(&spec), site.Number)
	for _, r := range domain.Rules(domains) {
		if policy.IsPublic(&spec, "tcp", r.Port) && !slices.Contains(guarded, r.Port) {
			progress.Warn(ctx, owndomain.Kind, "%s leads to the public port %d of %s, so that port answers only HTTP requests with the site's password, despite --except-port\n"+
				"hint: if other clients use that port: form domain rm %[1]s", r.Address(), r.Port, spec.Name)
		}
	}
}

// planShipDomains joins the domains of a request with those of its Formfile.
func (c *Client) planShipDomains(ctx context.Context, r ShipRequest, next crdt.Spec, au *crdt.Author) ([]string, error) {
	e := r.Domains
	if r.Draft.HasFormfile && !r.Pack.Defined() {
		e.File, e.HasFile = r.Draft.Domains, true
	}
	return c.PlanDomains(ctx, e, next, au.Instances())
}

// LearnSigned tells the client about a change of an instance that a caller has signed with au and submitted.
func (c *Client) LearnSigned(ctx context.Context, au *crdt.Author, id string) error {
	return c.learnSigned(ctx, au, id)
}

// ParseDomains parses the values of --domain.
func ParseDomains(values []string) (rules []domain.Rule, err error) {
	for _, text := range values {
		r, err := typed.ParseRule(text)
		if err != nil {
			return nil, usererr.Errorf(api.ExitUsage, "--domain: %w", err).Hint("for example: --domain shop.example.org")
		}
		rules = append(rules, r)
	}
	return rules, nil
}
