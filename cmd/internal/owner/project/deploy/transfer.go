package deploy

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/store/rootnode"
)

// transfer moves the domains and jobs that commands have added from a service's origin to its new instance. It
// follows the service's start there, so a failed release takes no visitors away, and no job runs twice.
type transfer struct {
	origin
	client         *client.Client
	source, target *appspec.Spec       // the same after a rename within a VM
	pack           *rootnode.RunConfig // of target
	moved          []string            // for people
}

// moveAdditions changes two of specs, whose keys are the instances' names.
func (s *service) moveAdditions(ctx context.Context, c *client.Client, o origin, specs map[string]*appspec.Spec) (moved []string, err error) {
	t := transfer{origin: o, client: c, source: specs[o.from.Name], target: specs[s.Instance], pack: &s.plan.Root.Run}
	if t.source == nil || t.target == nil {
		return nil, usererr.Errorf(api.ExitFailed, "another command has deleted %s or %s in the meantime", o.from.Name, s.Instance).Hint("run {form up} again")
	}
	if t.source != t.target {
		err = t.moveDomains(progress.WithObserver(ctx, nil))
	}
	if err == nil {
		err = t.moveJobs()
	}
	return t.moved, err
}

func (t *transfer) refuse(what, why string) *usererr.Error {
	return usererr.Errorf(api.ExitUsage, "%s of %s cannot follow the service %s to %s: %s", what, t.source.Name, t.member.Name, t.target.Name, why)
}

func exposes(s *appspec.Spec, port int) bool {
	return slices.ContainsFunc(s.Expose, func(word string) bool {
		p, ok := reach.ParsePort(word)
		return ok && p.Proto == "tcp" && p.Number == port
	})
}

// leadsToService reports whether an added rule of the source belongs to the service, which has these ports now.
func (t *transfer) leadsToService(r domain.Rule, ports *appspec.Spec) bool {
	switch port := reach.DomainPort(&t.ran, r); {
	case t.was == "" || r.FromFile || !slices.Contains(t.ran.Domains, r.String()):
		return false
	case len(names.Services(t.ran.Name, t.ran.Env)) == 0 || !exposes(&t.ran, port):
		return t.was == t.from.service
	case t.config != nil: // a port of two services leads to the one that makes it public
		had := portsOf(t.config)
		return exposes(had, port) && reach.IsPublic(had, "tcp", port) == reach.IsMarked(&t.ran, "tcp", port)
	default:
		return exposes(ports, port) && !exposes(t.source, port)
	}
}

// moveDomains also ends the source's claims on the target's domains, which an ingress would go on serving.
func (t *transfer) moveDomains(ctx context.Context) (err error) {
	var take, give owndomain.Edit
	ports := portsOf(runOf(t.pack, t.member.Name))
	for _, r := range domain.Rules(t.source.Domains) {
		if domain.Index(domain.Rules(t.target.Domains), r.Address()) >= 0 {
			give.Remove = append(give.Remove, r.Address())
			continue
		} else if !t.leadsToService(r, ports) {
			continue
		}
		port := reach.DomainPort(&t.ran, r)
		if r.Port == 0 && r.Redirect == "" && !exposes(ports, port) {
			port = cmp.Or(reach.WebPort(ports), port)
		}
		if len(t.pack.Services) > 0 || reach.WebPort(t.target) != port {
			r.Port = port
		}
		for _, other := range t.pack.Services {
			if !slices.Contains(t.member.ListCopies(), other.Name) && exposes(portsOf(&other.Run), port) && !reach.IsPublic(ports, "tcp", port) {
				return t.refuse("the domain "+r.Address(), fmt.Sprintf("%s uses port %d too", other.Name, port)).Hint("let one of them listen on another port")
			}
		}
		take.Set, give.Remove, t.moved = append(take.Set, r), append(give.Remove, r.Address()), append(t.moved, "the domain "+r.Address())
	}
	if len(give.Remove) > 0 && t.source.Labels[sitepass.Label] != "" && t.target.Labels[sitepass.Label] == "" {
		return t.refuse("the domain "+give.Remove[0], "it would lose its password").
			Hint("set one: {form site password set %s}", t.target.Name).Hint("or open it to everybody: {form domain rm %s}, and add it again", give.Remove[0])
	}
	if t.target.Domains, err = take.Apply(ctx, *t.target, nil); err == nil {
		t.source.Domains, err = give.Apply(ctx, *t.source, nil)
	}
	return err
}

// pinDomains returns the added rules of an instance that must name their port, because a service that joins its VM
// would get their visitors.
func pinDomains(old appspec.Spec, pack *rootnode.RunConfig) (pinned []domain.Rule) {
	port, next := reach.WebPort(&old), portsOf(pack)
	for _, r := range domain.Rules(old.Domains) {
		if !r.FromFile && r.Port == 0 && r.Redirect == "" && exposes(next, port) && reach.WebPort(next) != port {
			r.Port = port
			pinned = append(pinned, r)
		}
	}
	return pinned
}

func (t *transfer) moveJobs() error {
	all, isPaused := variables.Reveal(t.client, *t.source).Jobs, t.source.JobsPaused
	for _, name := range slices.Sorted(maps.Keys(all)) {
		j, newName := all[name], name
		if j.FromPack || cmp.Or(j.Service, t.from.service) != t.was {
			continue
		}
		if _, isSealed := jobspec.FindSealed("", j.Command); isSealed && t.source != t.target {
			return t.refuse("the job "+name, "only the owner's key can read its command").Hint("run {form up} once with that key")
		}
		if j.Service != "" {
			newName = strings.TrimPrefix(name, jobspec.NameInService(t.was, ""))
		}
		j.Service = ""
		if len(t.pack.Services) > 0 {
			j.Service, newName = t.member.Name, jobspec.NameInService(t.member.Name, newName)
		}
		left := maps.Clone(t.source.Jobs)
		delete(left, name)
		jobspec.Replace(t.source, left)

		has, isTaken := variables.Reveal(t.client, *t.target).Jobs[newName]
		has.Added = j.Added
		if isTaken && !has.Equal(j) || !stmt.IsLabel(newName) {
			return t.refuse("the job "+name, "the name "+newName+" is taken or too long").
				Hint("add it under another name, and run: {form jobs rm %s %s}", t.source.Name, name)
		}
		jobs := map[string]appspec.Job{newName: j}
		for otherName, other := range t.target.Jobs {
			jobs[otherName] = other
			if other.Service != j.Service && t.target.JobsPaused != isPaused {
				return t.refuse("the job "+name, "the jobs of only one of them are paused").Hint("pause or resume both, with {form jobs pause} or {form jobs resume}")
			}
		}
		jobspec.Replace(t.target, jobs)
		if err := jobspec.Check(t.target); err != nil {
			return t.refuse("the job "+name, err.Error()).Hint("to remove it: {form jobs rm %s %s}", t.source.Name, name)
		}
		t.target.JobsPaused, t.moved = t.target.JobsPaused || isPaused, append(t.moved, "the job "+newName)
	}
	return nil
}

// planTransfers tries all transfers on the planned specs, and decides which instances end.
func (d *Plan) planTransfers(ctx context.Context) error {
	specs := map[string]*appspec.Spec{}
	for _, i := range d.present {
		specs[i.Name] = &i.Spec
	}
	for _, p := range d.Ships() {
		specs[p.After.Name] = new(p.After)
	}
	for _, s := range d.services {
		for _, o := range s.origins {
			_, err := s.moveAdditions(ctx, d.client, o, specs)
			if err == nil {
				err = ship.CheckRights(ctx, d.client, "move the domains and jobs of "+o.from.Name, o.from.Name, func(au *crdt.Author) error {
					_, _, err := s.signTransfer(ctx, d.client, au, o)
					return err
				})
			}
			if err != nil {
				progress.Note(ctx, KindService, "service %s cannot be shipped, so nothing was changed", o.member.Name)
				return err
			}
		}
	}
	for _, i := range d.present {
		if !slices.ContainsFunc(d.services, func(s *service) bool { return s.id == i.ID }) {
			i.Spec = *specs[i.Name]
			d.planEnd(i)
		}
	}
	return nil
}

// planEnd decides when an instance that the plan does not ship is taken down, if at all. i is its state after the transfers.
func (d *Plan) planEnd(i projectInstance) {
	var successors []*service
	isNeeded, hasOrphans := false, false
	i.passedPassword, i.passedBackups = true, true
	for _, was := range i.listServices() {
		at := slices.IndexFunc(d.services, func(s *service) bool {
			return slices.ContainsFunc(s.origins, func(o origin) bool { return o.from.ID == i.ID && o.was == was.Name })
		})
		var next appspec.Spec
		if at >= 0 {
			successors, next = append(successors, d.services[at]), d.services[at].plan.After
		}
		i.passedPassword, i.passedBackups = i.passedPassword && next.Labels[sitepass.Label] != "", i.passedBackups && next.Backups != appspec.Backups{}
		isNeeded, hasOrphans = isNeeded || at < 0 && d.declares(was.Name), hasOrphans || !d.declares(was.Name)
	}
	for _, s := range d.services {
		at := slices.IndexFunc(s.former, func(o projectInstance) bool { return o.ID == i.ID })
		if at < 0 {
			continue
		}
		if s.former[at] = i; slices.ContainsFunc(successors, func(o *service) bool { return o != s }) {
			s.former, d.dissolved = slices.Delete(s.former, at, at+1), append(d.dissolved, i)
		}
		return
	}
	switch {
	case isNeeded || d.declares(i.service) || i.Phase == appspec.PhaseStopped && i.isWorthKeeping():
	case hasOrphans:
		d.orphans = append(d.orphans, i)
	default:
		d.dissolved = append(d.dissolved, i)
	}
}

// signTransfer signs the target first, so that no domain lacks an instance.
func (s *service) signTransfer(ctx context.Context, c *client.Client, au *crdt.Author, o origin) (raws [][]byte, moved []string, err error) {
	specs := map[string]*appspec.Spec{}
	for _, id := range []string{s.id, o.from.ID} {
		if spec, ok := client.FindSpec(au, id); ok {
			specs[spec.Name] = &spec
		}
	}
	if moved, err = s.moveAdditions(ctx, c, o, specs); err != nil {
		return nil, nil, err
	}
	for _, next := range []*appspec.Spec{specs[s.Instance], specs[o.from.Name]} {
		sealer, err := variables.NewSealer(c, next.ID, next)
		if err != nil {
			return nil, nil, err
		}
		signed, err := au.Set(next.ID, func(spec *appspec.Spec) {
			spec.Jobs = sealer.SealJobs(next.Jobs, spec.Jobs, false)
			spec.Domains, spec.JobsPaused, spec.Labels = next.Domains, next.JobsPaused, next.Labels
		})
		if err != nil {
			return nil, nil, err
		}
		raws = append(raws, signed...)
	}
	return raws, moved, nil
}

// runTransfers carries out the transfers from the former instances of s, or else its others.
func (d *Plan) runTransfers(ctx context.Context, s *service, fromFormer bool) error {
	for _, o := range s.origins {
		if s.replaces(o.from.ID) != fromFormer {
			continue
		}
		au, err := d.client.LoadAuthorFor(ctx, s.id, o.from.ID)
		if err != nil {
			return err
		}
		raws, moved, err := s.signTransfer(ctx, d.client, au, o)
		target, _ := client.FindSpec(au, s.id)
		if err == nil && len(raws) > 0 {
			err = variables.Deliver(ctx, d.client, appspec.Spec{ID: s.id, Env: target.Env, Pack: target.Pack}, target)
		}
		if err == nil && len(raws) > 0 {
			if _, err = d.client.API().Submit(ctx, raws); err == nil {
				err = cmp.Or(d.client.LearnSigned(ctx, au, s.id), d.client.LearnSigned(ctx, au, o.from.ID))
			}
		}
		if err != nil {
			return err
		}
		if len(moved) > 0 && o.from.ID != s.id {
			progress.Note(ctx, ship.KindInherited, "%s gets %s from %s", s.Instance, strings.Join(moved, ", "), o.from.Name)
		}
	}
	return nil
}

// finishTransfers follows all ships, because it changes instances that other services ship.
func (d *Plan) finishTransfers(ctx context.Context) error {
	for _, s := range d.services {
		if s.err == nil {
			s.err = d.runTransfers(ctx, s, false)
		}
		isOrigin := func(i projectInstance) bool {
			return slices.ContainsFunc(s.origins, func(o origin) bool { return o.from.ID == i.ID })
		}
		if s.err != nil { // its origin goes on serving
			d.dissolved, d.orphans = slices.DeleteFunc(d.dissolved, isOrigin), slices.DeleteFunc(d.orphans, isOrigin)
		}
	}
	if len(d.dissolved) == 0 {
		return nil
	}
	return removeReplaced(ctx, d.client, d.dissolved)
}
