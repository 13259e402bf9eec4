// Package sites has the verbs of own domains: it adds and removes them, and asks ingress nodes how they fare.
package sites

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
)

// Domain is a rule with its instance.
type Domain struct {
	domain.Rule
	Instance string `json:"instance"` // the ID
	Name     string `json:"name"`
	// AppPort is the port that requests reach; 0 for a redirect.
	AppPort int `json:"app_port,omitempty"`
}

// List returns the domains of the caller's instances.
func List(ctx context.Context, c *client.Client) ([]Domain, error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, err
	}
	out := []Domain{}
	for _, s := range au.Instances() {
		if len(s.Domains) > 0 {
			if s, err = readServed(ctx, c, s); err != nil {
				return nil, err
			}
		}
		for _, r := range domain.Rules(s.Domains) {
			out = append(out, Domain{r, s.ID, s.Name, reach.DomainPort(&s, r)})
		}
	}
	slices.SortStableFunc(out, func(a, b Domain) int { return slices.Compare([]string{a.Host, a.Path}, []string{b.Host, b.Path}) })
	return out, nil
}

// readServed returns a spec as ingress nodes serve it.
func readServed(ctx context.Context, c *client.Client, s appspec.Spec) (appspec.Spec, error) {
	self, err := c.API().Node(ctx)
	if err != nil {
		return s, err
	}
	claims, err := c.API().ClaimStatements(ctx, s.ID)
	return reach.AsServed(client.ViewOf(self.Network.NetworkID(), self.Network.Root, claims), s), err
}

// Change edits the domains of an instance. With move, other instances of the owner give up the addresses that
// e.Set names; the node gets all changes at once, after the statements in along.
func Change(ctx context.Context, c *client.Client, i api.Instance, e owndomain.Edit, move bool, along ...[]byte) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	return edit.RetryRaces(func() error { return signChange(ctx, c, i, e, move, along) })
}

func signChange(ctx context.Context, c *client.Client, i api.Instance, e owndomain.Edit, move bool, along [][]byte) error {
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return err
	}
	before, _ := client.FindSpec(au, i.ID)
	var raws [][]byte
	sign := func(id string, e owndomain.Edit) error {
		spec, ok := client.FindSpec(au, id)
		if !ok {
			return usererr.Errorf(api.ExitNotFound, "instance %s is deleted", id)
		}
		domains, err := edit.PlanDomains(ctx, c, e, spec, au.Instances())
		if err != nil {
			return err
		}
		signed, err := au.Set(id, func(s *appspec.Spec) { s.Domains = domains })
		if err != nil {
			return client.ExplainSignError("sign the domains of "+spec.Name, spec.Name, err)
		}
		raws = append(raws, signed...)
		return nil
	}
	for _, r := range e.Set {
		for _, other := range au.Instances() {
			if move && other.ID != i.ID && reach.HasDomain(&other, r.Address()) {
				if other.Labels[sitepass.Label] != "" && before.Labels[sitepass.Label] == "" {
					return usererr.Errorf(api.ExitFailed, "%s is behind the password of %s, and %s has none; nothing was changed", r.Address(), other.Name, before.Name).
						Hint("to keep it protected, first run: {form site password set %s}", before.Name).
						Hint("to open it to everybody: {form domain rm %s}, and add it again", r.Address())
				}
				if err := sign(other.ID, owndomain.Edit{Remove: []string{r.Address()}}); err != nil {
					return err
				}
			}
		}
	}
	given := len(raws)
	if err := sign(i.ID, e); err != nil || len(raws)+len(along) == 0 {
		return err
	} else if len(raws) == 0 {
		_, err := c.API().Submit(ctx, along)
		return err
	}
	// The new instance comes first, so that the name never lacks one.
	if err := edit.SubmitOn(ctx, c, before, au.Secrets(i.ID), slices.Concat(along, raws[given:], raws[:given])); err != nil {
		return err
	}
	return c.LearnSigned(ctx, au, i.ID)
}

// Addition is a request of Add.
type Addition struct {
	domain.Rule
	Move        bool             // take the domain from another instance
	Certificate *tls.Certificate // from sitecert.Parse; nil keeps the host's present one, if any
	Ingresses   []stmt.Key       // get its key, besides the owner's own
	// IsNamed is needed with Move or Certificate. An existing domain then keeps the options that it denies.
	IsNamed func(option string) bool
}

// signCertificate returns the statements for the addition's certificate, if it has one.
func (a Addition) signCertificate(ctx context.Context, c *client.Client, i api.Instance) ([][]byte, error) {
	if a.Certificate == nil && !a.IsWildcard() {
		return nil, nil
	}
	cs, err := loadCertificates(ctx, c)
	if _, has := cs.byHost[a.Host]; err != nil || has && a.Certificate == nil {
		return nil, err
	} else if a.Certificate == nil {
		return nil, usererr.Errorf(api.ExitUsage, "%s is a wildcard, for which an ingress cannot get a certificate", a.Host).
			Hint("add each name, or bring one: {form domain add %s %s --cert FILE --key FILE}", i.Name, a.Address())
	}
	return cs.signNew(ctx, i, a)
}

// Add gives an instance a domain, or replaces its options, and emits the DNS records that it lacks.
func Add(ctx context.Context, c *client.Client, i api.Instance, a Addition) ([]Finding, error) {
	certificate, err := a.signCertificate(ctx, c, i)
	if err != nil {
		return nil, err
	}
	r, named, isRenewal := a.Rule, a.Rule, false
	if a.Move || a.Certificate != nil {
		all, err := List(ctx, c)
		if err != nil {
			return nil, err
		}
		if at := slices.IndexFunc(all, func(d Domain) bool { return d.Address() == r.Address() }); at >= 0 {
			r = owndomain.KeepOptions(r, all[at].Rule, a.IsNamed)
			if isRenewal = !a.Move && all[at].Instance == i.ID; isRenewal {
				r.FromFile, named.FromFile = all[at].FromFile, all[at].FromFile
			}
		}
	}
	if named.Port == 0 && r.Redirect == "" && !isRenewal { // a port that moves along may be that of another service
		if err := client.RefuseFurtherService(i, "its web port"); err != nil {
			return nil, usererr.Errorf(api.ExitUsage, "%s shares the VM of %s, so its port must be named", i.Name, i.RunsIn).
				Hint("repeat the command with --port and the port on which the service %s listens", i.Service)
		}
	}
	if err := Change(ctx, c, i, owndomain.Edit{Set: []domain.Rule{r}}, a.Move, certificate...); err != nil {
		if e, ok := errors.AsType[*usererr.Error](err); ok && a.Move && r != named && client.ExitCode(err) == api.ExitUsage {
			e.Hint("its options move along; to move it without them, first run: {form domain rm %s}", r.Address())
		}
		return nil, err
	}
	if a.Certificate != nil {
		if err := confirmCertificate(ctx, c, r.Host, a.Certificate); err != nil {
			return nil, err
		}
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

// Remove removes the rule for an address from every instance that has it, and returns those rules. A host's
// certificate goes with its last rule.
func Remove(ctx context.Context, c *client.Client, address, instance string) ([]Domain, error) {
	all, err := List(ctx, c)
	if err != nil {
		return nil, err
	}
	found := lists.Filter(all, func(d Domain) bool { return d.Address() == address && cmp.Or(instance, d.Instance) == d.Instance })
	var removal [][]byte
	host, _, _ := strings.Cut(address, "/")
	if (len(found) > 0 || host == address) && !slices.ContainsFunc(all, func(d Domain) bool { return d.Host == host && !slices.Contains(found, d) }) {
		if removal, err = signRemoval(ctx, c, host); err != nil {
			return nil, err
		}
	}
	if len(found)+len(removal) == 0 {
		return nil, usererr.Errorf(api.ExitNotFound, "there is no domain %s to remove", address).Hint("list your domains: {form domain ls}")
	} else if len(found) == 0 { // its instance is deleted
		if _, err := c.API().Submit(ctx, removal); err != nil {
			return nil, err
		}
	}
	for _, d := range found {
		i, err := c.API().Instance(ctx, d.Instance)
		if err == nil {
			err = Change(ctx, c, i, owndomain.Edit{Remove: []string{address}}, false, removal...)
		}
		if err != nil {
			return nil, err
		}
		if d.FromFile {
			progress.Note(ctx, owndomain.Kind, "the file of %s names %s; remove it there too, or the next ship adds it again", d.Name, address)
		}
	}
	if len(removal) > 0 {
		progress.Note(ctx, owndomain.Kind, "removed your certificate of %s", host)
	}
	return lists.OrEmpty(found), nil
}
