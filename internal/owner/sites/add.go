package sites

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/owndomain"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/domain"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// Add gives an instance a domain, or replaces its options, and emits the DNS records that it lacks. With move,
// it takes the domain from another instance, with the options that isNamed denies. Otherwise isNamed may be nil.
func Add(ctx context.Context, c *client.Client, i api.Instance, r domain.Rule, move bool, isNamed func(option string) bool) ([]Finding, error) {
	named := r
	if move {
		all, err := List(ctx, c)
		if err != nil {
			return nil, err
		}
		if at := slices.IndexFunc(all, func(d Domain) bool { return d.Address() == r.Address() }); at >= 0 {
			r = owndomain.KeepOptions(r, all[at].Rule, isNamed)
		}
	}
	if named.Port == 0 && r.Redirect == "" { // a port that moves along may be that of another service
		if err := client.RefuseFurtherService(i, "its web port"); err != nil {
			return nil, usererr.Errorf(api.ExitUsage, "%s shares the VM of %s, so its port must be named", i.Name, i.RunsIn).
				Hint("repeat the command with --port and the port on which the service %s listens", i.Service)
		}
	}
	if err := Change(ctx, c, i, owndomain.Edit{Set: []domain.Rule{r}}, move); err != nil {
		if e, ok := errors.AsType[*usererr.Error](err); ok && r != named && client.ExitCode(err) == api.ExitUsage {
			e.Hint("its options move along; to move it without them, first run: {form domain rm %s}", r.Address())
		}
		return nil, err
	}
	if r != named {
		progress.Note(ctx, owndomain.Kind, "%s keeps its options: %s", r.Address(), strings.Join(owndomain.ListOptions(r), " "))
	}
	var survey Survey
	now, err := c.API().Instance(ctx, i.ID)
	if err == nil {
		survey, err = Ask(ctx, c, now)
	}
	if err != nil {
		progress.Warn(ctx, owndomain.Kind, "the domain is added, but its ingress nodes could not be asked: %v\nhint: {form domain check %s}", err, r.Host)
	} else {
		survey.Advise(ctx, r)
	}
	findings := survey.Findings(r)
	best, _ := Best(findings)
	if best.State == api.SiteServed && len(best.Records) == 0 && !i.Confidential {
		progress.Note(ctx, owndomain.Kind, "the ingress %s reads the site's traffic", best.NodeName)
	}
	return findings, nil
}

// ExplainNoURLs tells why an instance has no public URL.
func ExplainNoURLs(i api.Instance) string {
	if len(policy.PublicPorts(&crdt.Spec{Expose: i.Spec.Expose})) == 0 && len(i.Spec.Domains) == 0 {
		return i.Name + " has no public port; EXPOSE a port as public in a Formfile, or use --public with form ship or form up"
	}
	return i.Name + " has no URL: no known ingress node serves it, or another instance competes for the same name or port"
}
