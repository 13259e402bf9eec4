package restore

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/domain"
)

// A backup may be older than the owner's last decision about its app's protection. That decision then counts
// (decision 95).

// relatives are the instances, present or deleted, that decide the protection of a restore.
type relatives struct {
	own      ship.Source   // that the data comes from; zero if the swarm does not know it
	later    []ship.Source // that have followed own, newest first
	replaced []ship.Source // the last ones with the name or a domain of a new instance
}

// savedSpec returns the spec of the source, with the hosts, the fence and the reach that the owner has chosen since.
func (p *Plan) savedSpec() appspec.Spec {
	s := p.Source.Spec()
	s.Fence = s.Fence.Narrow(p.laterFence)
	if p.Source.LacksItsFence() && !p.laterFence.Network().IsZero() {
		s.Fence = p.laterFence
	}
	s.Private = s.Private || p.isLaterPrivate
	if p.laterNetworks != nil {
		s.Networks = p.laterNetworks
	}
	if !slices.Equal(p.laterHosts.Keys, s.Operators) {
		p.laterHosts.Apply(&s)
	}
	return s
}

// updateProtection brings the password, the hosts, the fence and the reach of the plan's source up to date.
func (p *Plan) updateProtection(ctx context.Context, c *client.Client) error {
	if p.isOwnBackup() {
		return nil
	}
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	h := &ship.Inheritance{Client: c, Author: au}
	all, err := h.ListInstances(ctx)
	if err != nil {
		return err
	}
	r := p.findRelatives(all)
	for _, s := range r.replaced {
		if s.Spec.IsConfidential() && p.from == nil {
			return usererr.Errorf(api.ExitUsage, "%s was confidential, and this data would make %s an ordinary instance; nothing was changed", s.Spec.Name, p.Name).
				Hint("choose another name, as with --name %s-plain", p.Name)
		}
	}
	missed, err := ship.FindMissed(ctx, c, append(slices.Clone(r.later), r.own)...)
	if err != nil {
		return err
	}
	r.later = append(missed, r.later...)
	for _, s := range append(r.later, r.own) {
		p.laterFence, p.isLaterPrivate = p.laterFence.Narrow(s.Spec.Fence), p.isLaterPrivate || s.Spec.Private
	}
	p.laterNetworks = r.own.Spec.Networks
	if err := p.updateHosts(ctx, c, r); err != nil {
		return err
	}
	return p.updatePassword(ctx, h, r)
}

func (p *Plan) findRelatives(all []ship.Source) (r relatives) {
	saved := p.Source.Spec()
	all = slices.DeleteFunc(all, func(s ship.Source) bool { return s.Spec.ID == p.Instance.ID })
	own := slices.IndexFunc(all, func(s ship.Source) bool { return s.Spec.ID == saved.ID })
	if own >= 0 {
		r.own = all[own]
	}
	var replaced []int
	if p.Instance.ID == "" || p.deleted != nil {
		for _, name := range backup.ListNames(p.Name, saved.Env) {
			replaced = append(replaced, slices.IndexFunc(all, func(s ship.Source) bool { return s.Spec.Name == name || ship.RunsService(s.Spec, name) }))
		}
		for _, d := range domain.Rules(saved.Domains) {
			if at := ship.FindLastHolder(all, d); at >= 0 && all[at].Deletion != nil && p.Name == saved.Name && d.Redirect == "" {
				replaced = append(replaced, at)
			}
		}
	}
	for n, s := range all {
		isLater := n < own && r.own.Deletion != nil || own < 0 && (s.Deletion == nil || !s.Deletion.Time.Before(p.Source.Made))
		isSameApp := backups.ShareName(backup.ListNames(s.Spec.Name, s.Spec.Env), backup.ListNames(saved.Name, saved.Env)) ||
			saved.ID != "" && strings.Contains(s.Spec.Env[appinfo.RenamedVariable], "@"+saved.ID)
		if slices.Contains(replaced, n) {
			r.replaced = append(r.replaced, s)
		} else if !isSameApp || s.Spec.IsConfidential() != (p.from != nil) {
			continue
		} else {
			s.SkipHosts = p.deleted != nil || p.Instance.ID != "" // the node of the data is already chosen
		}
		if isLater {
			r.later = append(r.later, s)
		}
	}
	return r
}

// updateHosts takes the last hosts of the data's own instance. Another instance can only narrow them, because its hosts
// may never have had this data.
func (p *Plan) updateHosts(ctx context.Context, c *client.Client, r relatives) error {
	if p.target.On != nil {
		return nil
	}
	if err := ship.RefuseClaimedHosts(ctx, c, r.later); err != nil && p.Instance.ID == "" {
		return err
	}
	if p.from == nil || p.Instance.ID != "" { // otherwise see useLatestAccess
		p.laterHosts = hosting.Choice{Keys: r.own.Spec.Operators, IsAny: r.own.Spec.AnyHost}
	}
	has, from, others := p.savedSpec().Operators, r.own, r.later
	if len(has) == 0 {
		others = slices.Concat(others, r.replaced)
	}
	at := slices.IndexFunc(others, func(s ship.Source) bool { return !s.SkipHosts && (len(s.Spec.Operators) > 0 || s.Spec.AnyHost) })
	if at >= 0 && !others[at].Spec.AnyHost {
		from = others[at]
		both := from.Spec.Operators
		if len(has) > 0 {
			both = appinfo.WithoutKeys(has, appinfo.WithoutKeys(has, both))
		}
		p.laterHosts = (hosting.Choice{Keys: both})
		if len(both) == 0 {
			return usererr.Errorf(api.ExitUsage, "this data was only for the hosts %s, but the later hosts of %s are %s; nothing was changed",
				c.NodeNames(ctx, has), from, c.NodeNames(ctx, from.Spec.Operators)).
				Hint("choose the hosts, for example: --on %s", joinHosts(from.Spec.Operators))
		}
	}
	if p.Instance.ID == "" && !slices.Equal(p.savedSpec().Operators, p.Source.Spec().Operators) {
		progress.Note(ctx, ship.KindInherited, "%s gets the last hosts of %s\nhint: --on chooses others", p.Name, from)
	}
	return nil
}

// updatePassword replaces a password that the owner has changed, because it may have leaked. A source that omits its
// password still needs a new one.
func (p *Plan) updatePassword(ctx context.Context, h *ship.Inheritance, r relatives) error {
	saved := slices.IndexFunc(p.Source.Secrets, func(s backup.Secret) bool { return s.Name == sitepass.SecretName })
	isOmitted := saved < 0 && p.Source.Settings != nil && slices.Contains(p.Source.Settings.SecretNames, sitepass.SecretName)
	all := append(r.later, r.own)
	if saved < 0 {
		all = append(all, r.replaced...)
	}
	at := slices.IndexFunc(all, h.HasPassword)
	if at < 0 || isOmitted || slices.ContainsFunc(p.target.Secrets, isSitePassword) || p.Instance.Spec.Labels[sitepass.Label] != "" {
		return nil
	}
	password, err := h.OpenSecret(all[at], sitepass.SecretName)
	switch {
	case err != nil:
		return err
	case p.from != nil:
		return usererr.Errorf(api.ExitUsage, "the site of %s has a password, but a confidential instance cannot have one; nothing was changed", all[at]).
			Hint("choose another name, as with --name %s-new", p.Name)
	case password.Name == "":
		return usererr.Errorf(api.ExitUsage, "the site of %s has a password, which the swarm no longer has; nothing was changed", all[at]).
			Hint("add --site-password with a file that has a password")
	case saved < 0 || !slices.Equal(password.Value, p.Source.Secrets[saved].Value):
		p.Source.Secrets = backup.WithPassword(slices.Clone(p.Source.Secrets), password.Value)
		progress.Note(ctx, ship.KindInherited, "%s gets the site's password of %s\nhint: to open the site to everybody: {form site password rm %[1]s}",
			p.Name, all[at])
	}
	return nil
}

// withDeletion updates this machine's record of a confidential source from the signed record of its deletion.
func (from *diskSource) withDeletion(r grant.Record, deleted []crdt.Record) grant.Record {
	for _, d := range deleted {
		if s := d.Spec; s.ID == from.id && s.Grant != nil && s.Generation >= r.Generation {
			r.ID, r.Deleted, r.Epoch = s.ID, true, max(r.Epoch, from.epoch)
			r.Grant, r.Hosts, r.AnyHost, r.SSHKeys = s.Grant, s.Operators, s.AnyHost, s.SSHKeys
		}
	}
	return r
}
