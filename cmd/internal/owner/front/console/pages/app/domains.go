package app

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/app/sites"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/domain/typed"
)

func checkDomains(ctx context.Context, c *client.Client, i api.Instance, _ Request) ([]sites.Finding, error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	findings, err := sites.Check(ctx, c, i.ID, domain.Rule{})
	if findings == nil {
		return nil, err
	}
	return findings, nil // the error only sums up the findings' problems
}

// DomainRequest names a domain of an app. Only adding uses the options.
type DomainRequest struct {
	Request
	Address  string `json:"address"`
	Port     int    `json:"port"`
	Redirect string `json:"redirect"`
}

func (r DomainRequest) parse() (domain.Rule, error) {
	rule, err := typed.ParseAddress(r.Address)
	rule.Port = r.Port
	if err == nil && r.Redirect != "" {
		rule.Redirect, err = typed.ParseHost(r.Redirect)
	}
	if err == nil {
		err = rule.Check()
	}
	if err != nil {
		return rule, usererr.Errorf(api.ExitUsage, "%w", err)
	}
	return rule, nil
}

func addDomain(ctx context.Context, c *client.Client, i api.Instance, r DomainRequest) (route.None, error) {
	rule, err := r.parse()
	if err == nil {
		_, err = sites.Add(ctx, c, i, sites.Addition{Rule: rule})
	}
	return route.None{}, err
}

func planDomainRemoval(ctx context.Context, c *client.Client, i api.Instance, r DomainRequest) error {
	rule, err := r.parse()
	if err != nil {
		return err
	}
	return sites.PlanRemove(ctx, c, rule.Address(), i.ID)
}

func removeDomain(ctx context.Context, c *client.Client, i api.Instance, r DomainRequest) (route.None, error) {
	rule, err := r.parse()
	if err == nil {
		err = c.RequireOwner(i)
	}
	if err == nil {
		_, err = sites.Remove(ctx, c, rule.Address(), i.ID)
	}
	return route.None{}, err
}
