package client

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/backups/backup"
	"github.com/formthefog/formation/internal/owner/grant"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/domain"
	"github.com/formthefog/formation/internal/protocol/sitepass"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// A backup may be older than the owner's last decision about its app's protection. That decision then counts
// (decision 0076).

// relatives are the instances, present or deleted, that decide the protection of a restore.
type relatives struct {
	own      source   // that the data comes from; zero if the swarm does not know it
	later    []source // that have followed own, newest first
	replaced []source // the last ones with the name or a domain of a new instance
}

// savedSpec returns the spec of the source, with the hosts that the owner has chosen since.
func (p *RestorePlan) savedSpec() crdt.Spec {
	s := p.Source.Spec()
	if !slices.Equal(p.laterHosts.keys, s.Operators) {
		p.laterHosts.apply(&s)
	}
	return s
}

// updateProtection brings the password and the hosts of the plan's source up to date.
func (p *RestorePlan) updateProtection(ctx context.Context, c *Client) error {
	if p.isOwnBackup() {
		return nil
	}
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	h := &inheritance{client: c, author: au}
	all, err := h.listInstances(ctx)
	if err != nil {
		return err
	}
	r := p.findRelatives(all)
	for _, s := range r.replaced {
		if s.spec.IsConfidential() && p.from == nil {
			return usererr.Errorf(api.ExitUsage, "%s was confidential, and this data would make %s an ordinary instance; nothing was changed", s.spec.Name, p.Name).
				Hint("choose another name, as with --name %s-plain", p.Name)
		}
	}
	if err := p.updateHosts(ctx, c, r); err != nil {
		return err
	}
	return p.updatePassword(ctx, h, r)
}

func (p *RestorePlan) findRelatives(all []source) (r relatives) {
	saved := p.Source.Spec()
	all = slices.DeleteFunc(all, func(s source) bool { return s.spec.ID == p.Instance.ID })
	own := slices.IndexFunc(all, func(s source) bool { return s.spec.ID == saved.ID })
	if own >= 0 {
		r.own = all[own]
	}
	var replaced []int
	if p.Instance.ID == "" || p.deleted != nil {
		for _, name := range backup.ListNames(p.Name, saved.Env) {
			replaced = append(replaced, slices.IndexFunc(all, func(s source) bool { return s.spec.Name == name || RunsService(s.spec, name) }))
		}
		for _, d := range domain.Rules(saved.Domains) {
			if at := findLastHolder(all, d); at >= 0 && all[at].deletion != nil && p.Name == saved.Name && d.Redirect == "" {
				replaced = append(replaced, at)
			}
		}
	}
	for n, s := range all {
		isLater := n < own && r.own.deletion != nil || own < 0 && (s.deletion == nil || !s.deletion.Time.Before(p.Source.Made))
		isSameApp := shareName(backup.ListNames(s.spec.Name, s.spec.Env), backup.ListNames(saved.Name, saved.Env)) ||
			saved.ID != "" && strings.Contains(s.spec.Env[RenamedVariable], "@"+saved.ID)
		if slices.Contains(replaced, n) {
			r.replaced = append(r.replaced, s)
		} else if !isSameApp || s.spec.IsConfidential() != (p.from != nil) {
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
func (p *RestorePlan) updateHosts(ctx context.Context, c *Client, r relatives) error {
	if p.target.On != nil {
		return nil
	}
	if p.from == nil || p.Instance.ID != "" { // otherwise see useLatestAccess
		p.laterHosts = hostChoice{keys: r.own.spec.Operators, isAny: r.own.spec.AnyHost}
	}
	has, from, others := p.savedSpec().Operators, r.own, r.later
	if len(has) == 0 {
		others = slices.Concat(others, r.replaced)
	}
	at := slices.IndexFunc(others, func(s source) bool { return !s.SkipHosts && (len(s.spec.Operators) > 0 || s.spec.AnyHost) })
	if at >= 0 && !others[at].spec.AnyHost {
		from = others[at]
		both := from.spec.Operators
		if len(has) > 0 {
			both = withoutKeys(has, withoutKeys(has, both))
		}
		if p.laterHosts = (hostChoice{keys: both}); len(both) == 0 {
			return usererr.Errorf(api.ExitUsage, "this data was only for the hosts %s, but the later hosts of %s are %s; nothing was changed", c.nodeNames(ctx, has), from, c.nodeNames(ctx, from.spec.Operators)).
				Hint("choose the hosts, for example: --on %s", joinHosts(from.spec.Operators))
		}
	}
	if p.Instance.ID == "" && !slices.Equal(p.savedSpec().Operators, p.Source.Spec().Operators) {
		progress.Note(ctx, KindInherited, "%s gets the last hosts of %s\nhint: --on chooses others", p.Name, from)
	}
	return nil
}

// updatePassword replaces a password that the owner has changed, because it may have leaked. A source that omits its
// password still needs a new one.
func (p *RestorePlan) updatePassword(ctx context.Context, h *inheritance, r relatives) error {
	saved := slices.IndexFunc(p.Source.Secrets, func(s backup.Secret) bool { return s.Name == sitepass.SecretName })
	isOmitted := saved < 0 && p.Source.Settings != nil && slices.Contains(p.Source.Settings.SecretNames, sitepass.SecretName)
	all := append(r.later, r.own)
	if saved < 0 {
		all = append(all, r.replaced...)
	}
	at := slices.IndexFunc(all, h.hasPassword)
	if at < 0 || isOmitted || slices.ContainsFunc(p.target.Secrets, isSitePassword) || p.Instance.Spec.Labels[sitepass.Label] != "" {
		return nil
	}
	password, err := h.openSecret(all[at], sitepass.SecretName)
	switch {
	case err != nil:
		return err
	case p.from != nil:
		return usererr.Errorf(api.ExitUsage, "the site of %s has a password, but a confidential instance cannot have one; nothing was changed", all[at]).Hint("choose another name, as with --name %s-new", p.Name)
	case password.Name == "":
		return usererr.Errorf(api.ExitUsage, "the site of %s has a password, which the swarm no longer has; nothing was changed", all[at]).Hint("add --site-password with a file that has a password")
	case saved < 0 || !slices.Equal(password.Value, p.Source.Secrets[saved].Value):
		p.Source.Secrets = backup.WithPassword(slices.Clone(p.Source.Secrets), password.Value)
		progress.Note(ctx, KindInherited, "%s gets the site's password of %s\nhint: to open the site to everybody: form site password rm %[1]s", p.Name, all[at])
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
