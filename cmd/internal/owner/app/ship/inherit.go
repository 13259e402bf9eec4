package ship

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
)

// An instance that takes the place of another gets its password, hosts, fence, privacy and confidentiality with the very statement
// that lets it serve (decision 95).

// KindInherited marks the notes about what an instance gets from its predecessor.
const KindInherited progress.Kind = "inherited"

// Predecessor is an instance, present or deleted, whose place a ship takes.
type Predecessor struct {
	ID string
	// Secrets names further secrets that follow, unless the instance has them. It may have crdt.BackupsSecret.
	Secrets []string
	// These leave a part of the protection behind.
	SkipPassword, SkipHosts, SkipFence bool
	JobsPaused                         bool // the jobs of the ship are paused too
}

// Source is a Predecessor that was found.
type Source struct {
	Predecessor
	Spec     appspec.Spec
	Deletion *crdt.Record // nil for a present instance
	address  string       // set if only this domain ties it to the ship

	claimedHosts []stmt.Key // see RefuseClaimedHosts
}

func (s Source) String() string {
	if s.Deletion != nil {
		return "the deleted " + s.Spec.Name
	}
	return s.Spec.Name
}

// Inheritance adds to the request of a plan what its predecessors pass on.
type Inheritance struct {
	Client  *client.Client
	Author  *crdt.Author
	plan    *Plan
	name    string
	sources []Source
}

// RunsService reports whether a spec runs the app or compose service that users know by this instance name.
func RunsService(s appspec.Spec, name string) bool {
	shared := names.Services(s.Name, s.Env)
	return len(shared) == 0 && s.Name == name || slices.ContainsFunc(shared, func(o names.Service) bool { return o.Instance == name })
}

// inheritProtection completes the request of a plan that has its pack. A restore gets only the fence here;
// package restore has the rest.
func inheritProtection(ctx context.Context, c *client.Client, p *Plan, au *crdt.Author, name string) error {
	p.request.asked = new(p.request)
	p.request.Secrets = slices.Clone(p.request.Secrets)
	h := Inheritance{Client: c, Author: au, plan: p, name: name}
	if err := h.findSources(ctx); err != nil {
		return err
	}
	missed, err := FindMissed(ctx, c, h.sources...)
	if err != nil {
		return err
	}
	h.sources = append(missed, h.sources...)
	// A fence is about the app's code, so it does not follow a domain.
	if p.predecessors = lists.Filter(h.sources, func(s Source) bool { return s.address == "" && !s.SkipFence }); p.request.spec != nil {
		return nil
	}
	for _, step := range []func(context.Context) error{h.keepConfidential, h.keepHosts, h.keepPassword, h.keepSecrets} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// ListInstances returns the owner's present instances, and then the deleted ones, newest first.
func (h *Inheritance) ListInstances(ctx context.Context) (all []Source, _ error) {
	deleted, err := edit.ReadDeletedRecords(ctx, h.Client, h.Author)
	for _, s := range h.Author.Instances() {
		all = append(all, Source{Spec: s})
	}
	for _, record := range deleted {
		all = append(all, Source{Spec: record.Spec, Deletion: &record})
	}
	return all, err
}

// FindLastHolder returns the index of the first of ListInstances that has a domain, or -1.
func FindLastHolder(all []Source, d domain.Rule) int {
	return slices.IndexFunc(all, func(s Source) bool { return domain.Index(domain.Rules(s.Spec.Domains), d.Address()) >= 0 })
}

// findSources finds the request's predecessors, the last instance of the same name, and the last one of each new domain.
func (h *Inheritance) findSources(ctx context.Context) error {
	p, r := h.plan, h.plan.request
	gained := slices.DeleteFunc(slices.Concat(r.Draft.Domains, r.Domains.File, r.Domains.Ensure), func(d domain.Rule) bool {
		return d.Redirect != "" || reach.HasDomain(&p.Before, d.Address())
	})
	if (!p.IsNew() || r.IsNameRandom) && len(r.Predecessors)+len(gained) == 0 {
		return nil
	}
	all, err := h.ListInstances(ctx)
	if err != nil {
		return err
	}
	for _, named := range r.Predecessors {
		at := slices.IndexFunc(all, func(s Source) bool { return s.Spec.ID == named.ID })
		if at < 0 {
			return usererr.Errorf(api.ExitFailed, "another command has deleted instance %s, which %s replaces", named.ID, h.name).Hint("run the command again")
		}
		h.sources = append(h.sources, Source{Predecessor: named, Spec: all[at].Spec, Deletion: all[at].Deletion})
	}
	at := slices.IndexFunc(all, func(s Source) bool { return s.Deletion != nil && RunsService(s.Spec, h.name) })
	if p.IsNew() && len(r.Predecessors) == 0 {
		if at >= 0 {
			h.sources = append(h.sources, all[at])
		}
		if err := h.findUnrecordedFence(ctx); err != nil {
			return err
		}
	}
	for _, d := range gained {
		at := FindLastHolder(all, d)
		if at < 0 || slices.ContainsFunc(h.sources, func(s Source) bool { return s.Spec.ID == all[at].Spec.ID }) {
			continue
		}
		s := all[at]
		s.address, s.SkipHosts = d.Address(), !p.IsNew()
		// An instance that keeps its domain passes its protection only to a new copy of the same kind.
		if s.Deletion != nil || slices.Contains(r.Domains.Rewritten, s.Spec.ID) || p.IsNew() && s.Spec.IsConfidential() == h.isConfidential() {
			h.sources = append(h.sources, s)
		}
	}
	return nil
}

func (h *Inheritance) isConfidential() bool { return h.plan.Root.Run.Confidential != "" }

// hintSeparation tells how to ship without taking the place of s.
func (h *Inheritance) hintSeparation(e *usererr.Error, s Source) error {
	switch {
	case s.address != "":
		return e.Hint("to use the domain without that protection, leave it out at first, and then run: {form domain add %s %s --move}", h.name, s.address)
	case h.plan.Root.Run.Project != "":
		return e.Hint("to begin anew, choose another project name with -p")
	}
	return e.Hint("to begin anew, choose another name with --name")
}

// keepConfidential also keeps the conditions that are stricter than the defaults. Laxer ones need their flags again.
func (h *Inheritance) keepConfidential(context.Context) error {
	r := &h.plan.request
	for _, s := range h.sources {
		if s.Spec.IsConfidential() && !h.isConfidential() {
			return h.hintSeparation(usererr.Errorf(api.ExitUsage, "%s was confidential, and %s would now give its secrets to its hosts; nothing was changed",
				s.Spec.Name, h.name).
				Hint("add --confidential again"), s)
		}
		if was := s.Spec.Grant; was != nil && h.plan.IsNew() && r.Conditions == nil {
			r.Conditions = custody.NewGrant(time.Now().Unix(), false)
			r.Conditions.Chips = was.Chips
			for family, a := range r.Conditions.Firmware {
				b := was.Firmware[family]
				r.Conditions.Firmware[family] = appspec.FirmwareLevels{
					Boot: max(a.Boot, b.Boot), TEE: max(a.TEE, b.TEE), SNP: max(a.SNP, b.SNP), Microcode: max(a.Microcode, b.Microcode),
				}
			}
		}
	}
	return nil
}

// keepHosts gives a new instance the hosts that all sources allow. It never moves an existing one.
func (h *Inheritance) keepHosts(ctx context.Context) error {
	p := h.plan
	if p.request.On != nil || len(p.request.Nodes) > 0 {
		return nil
	}
	if err := RefuseClaimedHosts(ctx, h.Client, h.sources); err != nil && p.IsNew() {
		return err
	}
	hosts := p.Before.Operators
	var from []string
	for _, s := range h.sources {
		allowed := s.Spec.Operators
		if len(allowed) == 0 || s.SkipHosts {
			continue
		}
		if p.IsNew() && hosts == nil {
			hosts = allowed
		}
		others := appinfo.WithoutKeys(hosts, allowed)
		if hosts = appinfo.WithoutKeys(hosts, others); len(hosts) == 0 || len(others) > 0 && !p.IsNew() {
			return usererr.Errorf(api.ExitUsage, "%s takes the place of %s, whose hosts are only %s, but would run on others; nothing was changed",
				h.name, s, h.Client.NodeNames(ctx, allowed)).
				Hint("choose the hosts, for example: --on %s", strings.Join(HostsOf(allowed), ","))
		}
		from = append(from, s.String())
	}
	if p.IsNew() && len(hosts) > 0 {
		p.request.On = HostsOf(hosts)
		progress.Note(ctx, KindInherited, "%s gets the hosts of %s\nhint: --on chooses others", h.name, strings.Join(slices.Compact(from), " and "))
	}
	return nil
}

// HostsOf returns the Hosts that name these keys.
func HostsOf(keys []stmt.Key) client.Hosts {
	return lists.Map(keys, stmt.Key.String)
}

// HasPassword asks as a host does, because a delegate can remove the label.
func (h *Inheritance) HasPassword(s Source) bool {
	return s.Spec.Labels[sitepass.Label] != "" || h.hasSecret(s, sitepass.SecretName)
}

func (h *Inheritance) hasSecret(s Source, name string) bool {
	if s.Deletion != nil {
		return slices.ContainsFunc(s.Deletion.Secrets, func(c crdt.SecretChange) bool { return c.Was.Name == name })
	}
	return slices.ContainsFunc(h.Author.Secrets(s.Spec.ID), func(o crdt.Secret) bool { return o.Name == name })
}

// OpenSecret returns the zero value if s lacks the secret, or if its value has expired.
func (h *Inheritance) OpenSecret(s Source, name string) (edit.Secret, error) {
	if err := h.Client.RequireOwnersKey("move of the password or secrets of " + s.String()); err != nil {
		return edit.Secret{}, err
	}
	all := h.Author.Secrets(s.Spec.ID)
	if s.Deletion != nil {
		for _, c := range s.Deletion.Secrets {
			all = append(all, release.AsSecret(c.Was))
		}
	}
	if at := slices.IndexFunc(all, func(o crdt.Secret) bool { return o.Name == name && len(o.Box) > 0 }); at >= 0 {
		return edit.OpenSecret(h.Client, all[at])
	}
	return edit.Secret{}, nil
}

func (h *Inheritance) isGiven(secret string) bool {
	return slices.ContainsFunc(h.plan.request.Secrets, func(s edit.Secret) bool { return s.Name == secret })
}

// keepPassword neither replaces a password nor locks another site unasked.
func (h *Inheritance) keepPassword(ctx context.Context) error {
	p, own := h.plan, Source{Spec: h.plan.Before}
	locked := slices.DeleteFunc(slices.Clone(h.sources), func(s Source) bool { return s.SkipPassword || !h.HasPassword(s) })
	if len(locked) == 0 || h.isGiven(sitepass.SecretName) {
		return nil
	}
	refuse := func(s Source, why string) error {
		e := usererr.Errorf(api.ExitUsage, "%s takes over the site of %s, which has a password, but %s; nothing was changed", h.name, s, why)
		service := p.request.Env.Set[appinfo.ServiceVariable]
		if !h.isConfidential() {
			e.Hint("to choose one password for all of %s, add --site-password %s", h.name, strings.TrimPrefix(service+"=FILE", "="))
		}
		if s.Deletion == nil {
			return e.Hint("to do without that password, first run: {form site password rm %s}", s.Spec.Name)
		}
		return h.hintSeparation(e, s)
	}
	first := locked[0]
	switch {
	case h.HasPassword(own):
		first = own
	case h.isConfidential():
		return refuse(first, "a confidential instance cannot have one")
	case len(reach.IngressPorts(&p.Before)) > 0 && !isOpenCopy(p.Before, first.Spec):
		return refuse(first, "that password would also lock its open site")
	}
	rivals := slices.DeleteFunc(locked, func(s Source) bool { return s.Deletion != nil || s.address != "" || s.Spec.ID == first.Spec.ID })
	if first.Spec.ID == p.Before.ID && len(rivals) == 0 {
		return nil
	}
	password, err := h.OpenSecret(first, sitepass.SecretName)
	if err != nil {
		return err
	} else if password.Name == "" {
		return refuse(first, "the swarm no longer has that password")
	}
	for _, s := range rivals {
		if other, err := h.OpenSecret(s, sitepass.SecretName); err != nil {
			return err
		} else if !bytes.Equal(other.Value, password.Value) {
			return refuse(s, "that of "+first.String()+" was set separately")
		}
	}
	if first.Spec.ID != p.Before.ID {
		p.request.Secrets = append(p.request.Secrets, password)
		progress.Note(ctx, KindInherited, "%s gets the site's password of %s\nhint: to open the site to everybody: {form site password rm %[1]s}", h.name, first)
	}
	return nil
}

// isOpenCopy reports whether s serves the site of locked already. A stored spec may do so without the password.
func isOpenCopy(s, locked appspec.Spec) bool {
	return RunsService(s, locked.Name) || slices.ContainsFunc(domain.Rules(s.Domains), func(r domain.Rule) bool {
		return domain.Index(domain.Rules(locked.Domains), r.Address()) >= 0
	})
}

func (h *Inheritance) keepSecrets(ctx context.Context) error {
	p := h.plan
	for _, s := range h.sources {
		for _, name := range s.Secrets {
			if h.isGiven(name) || h.hasSecret(Source{Spec: p.Before}, name) || !h.hasSecret(s, name) {
				continue
			}
			secret, err := h.OpenSecret(s, name)
			if err != nil {
				return err
			}
			what := "secret " + name
			if name == appspec.BackupsSecret {
				p.inheritedBackups, secret.ScheduleOf, what = s.Spec.Backups, s.Spec.ID, "schedule of backups"
			}
			p.request.Secrets = append(p.request.Secrets, secret)
			progress.Note(ctx, KindInherited, "%s gets the %s of %s", h.name, what, s)
		}
	}
	return nil
}

// setInherited writes an inherited pause of jobs, and the public part of an inherited schedule, into a spec.
func (p *Plan) setInherited(s *appspec.Spec) {
	if len(s.Jobs) > 0 && slices.ContainsFunc(p.request.Predecessors, func(o Predecessor) bool { return o.JobsPaused }) {
		s.JobsPaused = true
	}
	if p.inheritedBackups != (appspec.Backups{}) {
		s.Backups, s.Labels = p.inheritedBackups, client.Edits{Set: map[string]string{nodelabel.Backups: nodelabel.BackupsMade}}.ApplyTo(s.Labels)
	}
}

// HasSecrets reports whether the plan's request names a secret, or has inherited one.
func (p *Plan) HasSecrets() bool { return edit.CountSecrets(p.request.Secrets) > 0 }
