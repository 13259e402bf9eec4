package edit

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/domain/typed"
)

// PlanDomains returns the domains that spec has after an edit. It refuses a change by a limited key. It emits
// nothing about an edit that it refuses.
func PlanDomains(ctx context.Context, c *client.Client, e owndomain.Edit, spec appspec.Spec, mine []appspec.Spec) ([]string, error) {
	var remarks []progress.Event
	domains, err := e.Apply(progress.WithObserver(ctx, func(e progress.Event) { remarks = append(remarks, e) }), spec, mine)
	if err != nil {
		return nil, err
	}
	if !slices.Equal(domains, spec.Domains) {
		if limited, err := c.HasLimitedKey(); err != nil {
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

// reviveFormerDomains returns the domains of a spec whose fallback becomes its release. Those that another instance
// has meanwhile stay there.
func reviveFormerDomains(ctx context.Context, c *client.Client, spec appspec.Spec, mine []appspec.Spec) ([]string, error) {
	previous, _ := spec.Previous()
	had := reach.PreviousDomains(&spec)
	e := owndomain.Edit{Restore: domain.Rules(appinfo.MissingFrom(had, spec.Domains))}
	for _, r := range domain.Rules(spec.Domains) {
		if domain.Index(domain.Rules(had), r.Address()) < 0 {
			e.Remove = append(e.Remove, r.Address())
		}
	}
	return PlanDomains(ctx, c, e, previous, mine)
}

// warnDomainPassword warns about each plain public port that new domains put behind the site's password.
func warnDomainPassword(ctx context.Context, spec appspec.Spec, domains []string) {
	if spec.Labels[sitepass.Label] == "" {
		return
	}
	site, _ := reach.SitePort(&spec)
	locked := append(reach.DomainPorts(&spec), site.Number)
	for _, r := range domain.Rules(domains) {
		if reach.IsPublic(&spec, "tcp", r.Port) && !slices.Contains(locked, r.Port) {
			progress.Warn(ctx, owndomain.Kind,
				"%s leads to the public port %d of %s, so that port answers only HTTP requests with the site's password, despite --except-port\n"+
					"hint: if other clients use that port: {form domain rm %[1]s}", r.Address(), r.Port, spec.Name)
		}
	}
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
