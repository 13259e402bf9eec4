package ship

import (
	"cmp"
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
)

// SitePasswordSecret returns the secret with which a ship sets the password of a site. An instance that has
// a password keeps its user name and its excepted ports.
func SitePasswordSecret(password string) (edit.Secret, error) {
	s, err := secrets.SitePassword{Password: password}.SecretFor(sitepass.DefaultUser)
	s.Password = password
	return s, err
}

// planSitePassword reports whether a ship or restore gives an instance a password, or holds it for one. The
// spec then needs secrets.RequirePasswordLabel. now is zero for a new instance.
func planSitePassword(ctx context.Context, c *client.Client, p *Plan, au *crdt.Author, name string, now api.Instance, isConfidential bool) (bool, error) {
	r := &p.request
	at := slices.IndexFunc(r.Secrets, func(s edit.Secret) bool { return s.Name == sitepass.SecretName })
	switch {
	case at < 0 && (r.spec == nil || !slices.Contains(r.spec.HeldFor, sitepass.SecretName)):
		return false, nil
	case isConfidential:
		return false, secrets.ConfidentialPasswordError(name)
	case at < 0:
		return true, nil
	}
	if _, err := sitepass.Parse(r.Secrets[at].Value); err != nil {
		return false, secrets.RefusePasswordSecret(api.Instance{Name: name}, sitepass.SecretName)
	}
	key, err := c.Key()
	if err = cmp.Or(err, c.RequireOwnersKey("change of a site's password")); err != nil {
		return false, err
	}
	old, err := secrets.OpenVerifier(key, au.Secrets(p.Before.ID))
	if password := r.Secrets[at].Password; err == nil && password != "" && old.User != "" {
		r.Secrets = slices.Clone(r.Secrets)
		if old.Accepts(old.User, password) { // a new salt would make it a change
			r.Secrets[at].Value, err = old.Encode()
		} else {
			r.Secrets[at], err = secrets.SitePassword{Password: password, Except: old.Except}.SecretFor(old.User)
		}
	}
	if err != nil {
		return false, err
	}
	return true, hosting.RequireHostsAboveFloor(ctx, c, now)
}

// warnProtectedPorts names a further public port that a ship puts behind the password. It may not speak HTTP.
func warnProtectedPorts(ctx context.Context, p *Plan, next *appspec.Spec) {
	if next.Labels[sitepass.Label] == "" || p.request.spec != nil { // a restore keeps what the owner has chosen
		return
	}
	site, _ := reach.SitePort(next)
	for _, port := range reach.PublicPorts(next) {
		wasProtected := p.Before.Labels[sitepass.Label] != "" && reach.IsPublic(&p.Before, "tcp", port.Number)
		if port.Proto == "tcp" && port != site && !slices.Contains(reach.DomainPorts(next), port.Number) && !wasProtected {
			progress.Warn(ctx, client.KindSecrets, "port %d of %s answers only HTTP requests with the site's password\n"+
				"hint: to leave that port as it is: {form site password set %[2]s --except-port %[1]d}", port.Number, next.Name)
		}
	}
}
