package client

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/owndomain"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
)

// PlanDomains returns the domains that spec has after an edit. It refuses a change by a limited key.
func (c *Client) PlanDomains(ctx context.Context, e owndomain.Edit, spec crdt.Spec, mine []crdt.Spec) ([]string, error) {
	domains, err := e.Apply(ctx, spec, mine)
	if err != nil || slices.Equal(domains, spec.Domains) {
		return domains, err
	}
	if limited, err := c.hasLimitedKey(); err != nil || !limited {
		return domains, err
	}
	return nil, usererr.Errorf(api.ExitNotAllowed, "only the owner's own key can change the domains of %s", spec.Name).
		Hint("run the command once with the owner's key; this key can then ship with the same domains")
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
