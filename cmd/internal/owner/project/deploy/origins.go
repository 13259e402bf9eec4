package deploy

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// A service changes its instance when it is renamed, or joins or leaves a shared VM. Its protection, secrets and
// schedule of backups go with the ship; see transfer.go for the rest. Every form up finds the origins from the
// swarm alone, so it completes a move that was interrupted (decision 44).

// origin is where a service ran before.
type origin struct {
	from   projectInstance
	was    string              // the service's name there; "" if the member takes only a domain of its file
	ran    appspec.Spec        // the last spec of from that ran the service
	config *rootnode.RunConfig // the service's there; nil if the pack of from does not tell
	member *compose.Service
}

func (d *Plan) newOrigin(from projectInstance, was string, ran appspec.Spec, m *compose.Service) origin {
	o := origin{from: from, was: was, ran: ran, member: m}
	if pack := d.packs[from.Name]; pack != nil && ship.RunsService(from.Spec, storerun.ServiceInstance(d.request.Project.Name, was)) {
		o.config = runOf(&pack.Run, was)
	}
	return o
}

// renameEntry is the origin's word in appinfo.RenamedVariable.
func (o origin) renameEntry() string { return o.member.Name + "=" + o.was + "@" + o.from.ID }

// runOf returns the settings of one service of a pack.
func runOf(pack *rootnode.RunConfig, service string) *rootnode.RunConfig {
	if s := pack.FindService(service); s != nil {
		return &s.Run
	}
	return pack
}

// portsOf returns a spec with the ports of a pack or service.
func portsOf(cfg *rootnode.RunConfig) *appspec.Spec {
	var s appspec.Spec
	edit.SetSpecPack(&s, cid.Undef, &rootnode.Root{Run: rootnode.RunConfig{Expose: cfg.Expose}})
	return &s
}

func (d *Plan) declares(service string) bool {
	p := d.request.Project
	return slices.Contains(p.DeclaredInstances, storerun.ServiceInstance(p.Name, service))
}

// isRewritten reports whether the plan ships an instance, or replaces it by a shared VM.
func (d *Plan) isRewritten(id string) bool {
	return slices.ContainsFunc(d.services, func(s *service) bool { return s.Replicas > 0 && (s.old.ID == id || s.replaces(id)) })
}

func (s *service) replaces(id string) bool {
	return slices.ContainsFunc(s.former, func(i projectInstance) bool { return i.ID == id })
}

// traceOrigins adds the predecessors of the services of s to its request.
func (d *Plan) traceOrigins(ctx context.Context, s *service, r *compose.Release) error {
	for _, m := range s.listMembers() {
		if m.Replicas == 0 {
			continue
		}
		if err := d.traceMember(ctx, s, m, runOf(&r.Run, m.Name)); err != nil {
			return err
		}
		for _, i := range d.present {
			if d.request.RemoveOrphans && i.ID != s.id && !i.isDeclared(d.request.Project) && sharesDomain(i.Spec, m) {
				s.addOrigin(origin{from: i, member: m})
				s.want.Predecessors = append(s.want.Predecessors, ship.Predecessor{ID: i.ID, SkipHosts: s.id != "", SkipFence: true})
			}
		}
		if s.id != "" && !ship.RunsService(s.old.Spec, m.Instance) {
			s.want.Domains.Set = pinDomains(s.old.Spec, &r.Run)
		}
	}
	return nil
}

// addOrigin plans a transfer.
func (s *service) addOrigin(o origin) {
	s.origins, s.want.Domains.Rewritten = append(s.origins, o), append(s.want.Domains.Rewritten, o.from.ID)
}

func (d *Plan) traceMember(ctx context.Context, s *service, m *compose.Service, cfg *rootnode.RunConfig) (err error) {
	isNew := !ship.RunsService(s.old.Spec, m.Instance)
	for _, i := range d.present {
		o := d.newOrigin(i, m.Name, i.Spec, m)
		if i.ID != s.id && ship.RunsService(i.Spec, m.Instance) {
			s.addOrigin(o)
			if isNew || s.replaces(i.ID) {
				return d.inherit(ctx, s, o)
			}
			return nil
		}
	}
	deleted := slices.IndexFunc(d.deleted, func(r crdt.Record) bool { return ship.RunsService(r.Spec, m.Instance) })
	left, leftAt := d.findLeftVM(s, m)
	hasLeft := left.member != nil && (deleted < 0 || leftAt.IsZero() || !d.deleted[deleted].Time.After(leftAt))
	if hasLeft {
		s.origins = append(s.origins, left)
	}
	if deleted < 0 && len(reach.IngressPorts(&s.old.Spec)) == 0 {
		defer d.addFormerHolders(s, m) // last, because the first password counts
	}
	if !isNew {
		d.resumeRename(s, m)
		if isSite(m) && len(reach.IngressPorts(&s.old.Spec)) == 0 && s.old.Labels[sitepass.Label] == "" { // it was no site when it came
			d.guessPredecessors(s, m, cfg, deleted >= 0)
		}
		return nil
	}
	renamed, isRename := d.findRenamed(d.listVanished(m), cfg)
	takesNameBack := left.ran.Name == m.Instance && left.from.ID == renamed.from.ID
	if hasLeft && !(isRename && (takesNameBack || d.isRenamed(left.from.ID, m.Name))) {
		err = d.inherit(ctx, s, left)
	} else if isRename {
		err = d.beginRename(ctx, s, renamed)
	}
	if deleted >= 0 { // it comes last, because the first password counts
		id := d.deleted[deleted].Spec.ID
		if isOutdated := hasLeft && !leftAt.IsZero() || isRename && d.isRenamed(id, m.Name); !isOutdated {
			s.want.Predecessors = append(s.want.Predecessors, ship.Predecessor{
				ID: id, Secrets: d.listDeletedSecrets(ctx, s, m, d.deleted[deleted]), JobsPaused: s.id == "" && !hasLeft && !isRename && d.deleted[deleted].Spec.JobsPaused,
			})
		}
	}
	if hasLeft || isRename {
		return err
	}
	d.guessPredecessors(s, m, cfg, deleted >= 0)
	if deleted < 0 {
		return nil
	}
	last := d.deleted[deleted].Spec
	o := origin{from: projectInstance{Spec: last}, was: m.Name, ran: last, member: m}
	if last.Env[appinfo.ProjectVariable] != d.request.Project.DockerName {
		return nil
	} else if err := d.keepPublic(ctx, s, o); err != nil || s.id != "" || last.Name != s.Instance || o.from.hasData() { // --volumes begins anew
		return err
	}
	return d.keepSettings(ctx, s, o)
}

// guessPredecessors lets protection follow where nothing else does, because the file may have renamed and changed a
// service at once. isKnown tells that a deleted instance has run m.
func (d *Plan) guessPredecessors(s *service, m *compose.Service, cfg *rootnode.RunConfig, isKnown bool) {
	var ids []string
	for _, o := range d.listVanished(m) {
		if o.from.ID != s.id && (!isKnown || o.from.Phase != appspec.PhaseStopped && o.ran.Generation == o.from.Generation) {
			ids = append(ids, o.from.ID)
		}
	}
	if !isKnown {
		ids = append(ids, d.listDeletedRelatives(s, cfg)...)
	}
	for _, id := range ids {
		s.want.Predecessors = append(s.want.Predecessors, ship.Predecessor{ID: id, SkipPassword: !isSite(m), SkipHosts: s.id != "", SkipFence: s.id != ""})
	}
	// A further service, as of a profile, may get the stored variables of the others.
	hasOtherHosts := func(i projectInstance) bool {
		return len(i.Operators) == 0 || !slices.Equal(i.Operators, d.present[0].Operators)
	}
	if !isKnown && s.id == "" && len(d.present) > 0 && !slices.ContainsFunc(d.present, hasOtherHosts) {
		s.want.Predecessors = append(s.want.Predecessors, ship.Predecessor{ID: d.present[0].ID, SkipPassword: true, SkipFence: true})
	}
}

// findLeftVM finds the shared VM whose earlier release ran m, and when that ended. Both may be zero.
func (d *Plan) findLeftVM(s *service, m *compose.Service) (o origin, at time.Time) {
	for _, i := range d.present {
		past := d.past[i.ID]
		if i.ID == s.id || len(past) == 0 {
			continue
		}
		for n, next := range past[1:] {
			if ran := past[n].Spec; ship.RunsService(ran, m.Instance) && (o.from.ID == i.ID || !next.Time.Before(at)) {
				ran.Domains = next.Spec.Domains // with those that were added while it ran
				o, at = d.newOrigin(i, m.Name, ran, m), next.Time
			}
		}
	}
	return o, at
}

// addFormerHolders lets the password follow a domain that an interrupted form up has taken from another service.
func (d *Plan) addFormerHolders(s *service, m *compose.Service) {
	if slices.ContainsFunc(d.present, func(i projectInstance) bool { return sharesDomain(i.Spec, m) }) {
		return
	}
	for _, i := range d.present {
		if i.ID != s.id && slices.ContainsFunc(d.past[i.ID], func(r crdt.Record) bool { return sharesDomain(r.Spec, m) }) {
			s.want.Predecessors = append(s.want.Predecessors, ship.Predecessor{ID: i.ID, SkipHosts: s.id != "", SkipFence: true})
		}
	}
}

// readPast reads the releases of the instances that have had several, oldest first. Each list ends with the spec.
func (d *Plan) readPast(ctx context.Context) error {
	d.past = map[string][]crdt.Record{}
	for n, i := range d.present {
		if i.Generation <= 1 {
			continue
		}
		past, err := edit.ReadRecords(ctx, d.client, d.author, i.ID)
		if err != nil {
			return err
		}
		if previous, ok := reach.Previous(&i.Spec); ok && len(past) == 0 { // a stored instance may lack records
			past = append(past, crdt.Record{Spec: previous})
		}
		d.past[i.ID], d.present[n].hadVolumes = append(past, crdt.Record{Spec: i.Spec}), hadVolumes(past)
	}
	return nil
}

func sharesDomain(s appspec.Spec, m *compose.Service) bool {
	return slices.ContainsFunc(m.Domains, func(r domain.Rule) bool { return domain.Index(domain.Rules(s.Domains), r.Address()) >= 0 })
}

// isRenamed reports whether another service has taken the place of one that ran in an instance.
func (d *Plan) isRenamed(id, was string) bool {
	tells := func(env map[string]string) bool {
		return strings.Contains(env[appinfo.RenamedVariable], "="+was+"@"+id)
	}
	return slices.ContainsFunc(d.present, func(i projectInstance) bool { return tells(i.Env) }) ||
		slices.ContainsFunc(d.deleted, func(r crdt.Record) bool { return tells(r.Spec.Env) }) ||
		slices.ContainsFunc(d.services, func(s *service) bool { return tells(s.want.Env.Set) && slices.ContainsFunc(s.listMembers(), isSite) })
}

func isSite(m *compose.Service) bool { return m.Public || len(m.Domains) > 0 }

// listVanished returns the services that the file no longer has, and whose new name m could be. They include those of
// the release before, because form up may have been interrupted after it shipped their VM.
func (d *Plan) listVanished(m *compose.Service) (all []origin) {
	for _, i := range d.present {
		add := func(ran appspec.Spec, was string, isTaken bool) {
			isReplica := slices.ContainsFunc(d.request.Project.Services, func(o *compose.Service) bool { return slices.Contains(o.ListCopies(), was) })
			if !d.declares(was) && !isReplica && !isTaken {
				all = append(all, d.newOrigin(i, was, ran, m))
			}
		}
		for _, was := range i.listServices() {
			add(i.Spec, was.Name, !d.isRewritten(i.ID) && d.isRenamed(i.ID, was.Name))
		}
		for _, r := range slices.Backward(d.past[i.ID]) {
			if r.Spec.Env[names.ServicesVariable] == i.Env[names.ServicesVariable] {
				continue
			}
			r.Spec.Domains = slices.Concat(r.Spec.Domains, i.Domains)
			for _, was := range names.Services(i.Name, r.Spec.Env) {
				add(r.Spec, was.Name, ship.RunsService(i.Spec, was.Instance) || d.isRenamed(i.ID, was.Name))
			}
			break
		}
	}
	return all
}

// findRenamed returns the only vanished service with a domain of the new one, or else with its command and ports.
func (d *Plan) findRenamed(vanished []origin, cfg *rootnode.RunConfig) (origin, bool) {
	hasDomain := func(o origin) bool { return sharesDomain(o.ran, o.member) }
	isProgram := func(o origin, old *rootnode.RunConfig) bool {
		hasItsDomain := func(m *compose.Service) bool { return sharesDomain(o.ran, m) }
		if len(o.from.listServices()) == 1 && !hasDomain(o) && slices.ContainsFunc(d.request.Project.Services, hasItsDomain) {
			return false
		}
		had := slices.DeleteFunc(slices.Clone(old.Expose), func(p rootnode.Port) bool { // only --public may have exposed it
			return p.Public && o.member.MayStayPublic() && !exposes(portsOf(cfg), p.Port) && o.member.NamesPort(d.images[imageSourceOf(o.member)], p)
		})
		return slices.Equal(old.Entrypoint, cfg.Entrypoint) && slices.EqualFunc(had, cfg.Expose, func(a, b rootnode.Port) bool { return a.Port == b.Port })
	}
	hasProgram := func(o origin) bool {
		serving := d.serving[o.from.Name].root // the latest release may have failed for its command
		return o.config != nil && (isProgram(o, o.config) || serving != nil && isProgram(o, runOf(&serving.Run, o.was)))
	}
	for _, matches := range []func(origin) bool{
		func(o origin) bool {
			return hasDomain(o) && (len(o.from.listServices()) == 1 || o.was != o.from.service)
		}, hasProgram,
	} {
		found := slices.DeleteFunc(slices.Clone(vanished), func(o origin) bool { return !matches(o) || slices.Contains(d.renamed, o.was) })
		if len(found) == 1 {
			return found[0], true
		}
	}
	return origin{}, false
}

// listDeletedRelatives returns the IDs of the project's deleted instances with a service that the file no longer has:
// those with the same web port, and for a VM's first site also the other sites. A project without instances stays
// confidential, whatever its services are.
func (d *Plan) listDeletedRelatives(s *service, cfg *rootnode.RunConfig) (ids []string) {
	var others []string
	seen := map[string]bool{}
	for _, r := range d.deleted {
		i := projectInstance{Spec: r.Spec, service: r.Spec.Env[appinfo.ServiceVariable]}
		if p := d.request.Project; seen[i.Name] || i.Env[appinfo.ProjectVariable] != p.DockerName || i.Name != storerun.ServiceInstance(p.Name, i.service) {
			continue
		}
		seen[i.Name] = true
		hasVanished := slices.ContainsFunc(i.listServices(), func(was names.Service) bool { return !d.declares(was.Name) && !d.isRenamed(i.ID, was.Name) })
		isFirstSite := len(reach.IngressPorts(&s.old.Spec)) == 0 && slices.ContainsFunc(s.listMembers(), isSite)
		switch {
		case hasVanished && reach.WebPort(&i.Spec) == reach.WebPort(portsOf(cfg)):
			ids = append(ids, i.ID)
		case hasVanished && isFirstSite && len(reach.IngressPorts(&i.Spec)) > 0, len(seen) == 1 && len(d.present) == 0 && i.IsConfidential():
			others = append(others, i.ID)
		}
	}
	return append(ids, others...)
}

// beginRename notes a rename in the new instance, because the old one runs on until --remove-orphans.
func (d *Plan) beginRename(ctx context.Context, s *service, o origin) error {
	if err := d.findRenamedByProgram(ctx, o); err != nil {
		return err
	}
	d.renamed = append(d.renamed, o.was)
	entries := strings.Fields(s.want.Env.ApplyTo(s.old.Env)[appinfo.RenamedVariable])
	entries = append(entries[max(0, len(entries)-storerun.MaxServices):], o.renameEntry())
	s.want.Env.Set[appinfo.RenamedVariable] = strings.Join(entries, " ")
	if d.request.RemoveOrphans || d.isRewritten(o.from.ID) {
		s.addOrigin(o)
	}
	err := d.inherit(ctx, s, o)
	switch {
	case s.isReopened:
	case o.from.ID != s.id && o.from.hasFiles():
		progress.Note(ctx, ship.KindInherited, "%s takes the place of the service %s, but starts without its data, which stays with the instance %s",
			o.member.Name, o.was, o.from.Name)
	default:
		progress.Note(ctx, ship.KindInherited, "%s takes the place of the service %s", o.member.Name, o.was)
	}
	return err
}

// resumeRename finds a rename that an earlier form up has begun. A delegate can write its note, so no secret follows now.
func (d *Plan) resumeRename(s *service, m *compose.Service) {
	for entry := range strings.FieldsSeq(s.old.Env[appinfo.RenamedVariable]) {
		rest, isOwn := strings.CutPrefix(entry, m.Name+"=")
		was, id, _ := strings.Cut(rest, "@")
		at := slices.IndexFunc(d.present, func(i projectInstance) bool { return i.ID == id })
		if !isOwn || at < 0 || d.declares(was) || !d.request.RemoveOrphans && !d.isRewritten(id) {
			continue
		}
		i := d.present[at]
		ran := i.Spec
		for _, r := range d.past[id] {
			if ship.RunsService(r.Spec, storerun.ServiceInstance(d.request.Project.Name, was)) {
				ran.Env, ran.Expose = r.Spec.Env, r.Spec.Expose
			}
		}
		s.addOrigin(d.newOrigin(i, was, ran, m))
		if !d.isRewritten(id) && len(i.Domains) > 0 {
			s.want.Predecessors = append(s.want.Predecessors, ship.Predecessor{ID: id, SkipHosts: true, SkipFence: true})
		}
	}
}

// inherit lets the ship of s take everything from an origin that the service needs for its first start.
func (d *Plan) inherit(ctx context.Context, s *service, o origin) error {
	added := d.listAddedSecrets(o)
	if o.member.Instance != s.Instance && len(added) > 0 {
		return usererr.Errorf(api.ExitUsage, "%s would run in the VM of %s, where it gets only the secrets of the compose file, and not %s; nothing was changed",
			o.member.Name, s.Instance, strings.Join(added, ", ")).
			Hint("name each under secrets or environment in the file; to read a value: {form secret get %s %s}", o.from.Name, added[0]).
			Hint("then remove each: {form secret rm %s %s}", o.from.Name, added[0])
	}
	isNew := !ship.RunsService(s.old.Spec, o.member.Instance)
	if isNew && (o.was == o.member.Name || o.config != nil && o.from.Phase != appspec.PhaseStopped) { // a guess reopens nothing that has ended
		if err := d.keepPublic(ctx, s, o); err != nil {
			return err
		}
	}
	if o.from.ID == s.id || s.isReopened {
		return nil
	}
	werePaused := o.from.JobsPaused || len(o.from.Jobs) == 0 && o.ran.JobsPaused
	s.want.Predecessors = append(s.want.Predecessors, ship.Predecessor{
		ID: o.from.ID, Secrets: append(added, appspec.BackupsSecret), JobsPaused: isNew && werePaused && len(s.old.Jobs) == 0,
	})
	if s.id == "" && len(o.from.Operators) > 0 {
		s.want.On = d.request.On // instead of those of another confidential service
	}
	if !isNew {
		return nil
	}
	d.warnLeftDelegates(ctx, s, o)
	return d.keepSettings(ctx, s, o)
}

// listAddedSecrets returns the secrets that form secret set has given a service. In a shared VM, only the service
// that the instance is named after gets those.
func (d *Plan) listAddedSecrets(o origin) (added []string) {
	if o.was != o.from.service {
		return nil
	}
	return selectAddedSecrets(d.author.Secrets(o.from.ID), d.packs[o.from.Name], o.member)
}

// listDeletedSecrets is listAddedSecrets for a service that returns after form down.
func (d *Plan) listDeletedSecrets(ctx context.Context, s *service, m *compose.Service, r crdt.Record) []string {
	all := release.KeptValues([]crdt.Record{r})
	if r.Spec.Name != m.Instance || s.Instance != m.Instance || len(selectAddedSecrets(all, nil, m)) == 0 {
		return nil
	}
	pack, _ := readPackOf(ctx, d.client, d.packer.Store, r.Spec) // without it, the secrets of the earlier file return too
	return selectAddedSecrets(all, pack, m)
}

// selectAddedSecrets names the secrets that belong neither to a pack, which may be nil, nor to a service's file.
func selectAddedSecrets(all []crdt.Secret, pack *rootnode.Root, m *compose.Service) (added []string) {
	others := []string{sitepass.SecretName, appspec.BackupsSecret}
	if pack != nil {
		others = append(others, listSecretFiles(pack)...)
	}
	for _, s := range all {
		if _, inFile := m.Secrets[s.Name]; !inFile && !slices.Contains(others, s.Name) &&
			!storerun.IsVariablesSecret(s.Name) && !storerun.BelongsToFurtherService(s.Name) && storerun.PrivateArchiveOf(s.Name) == "" {
			added = append(added, s.Name)
		}
	}
	return added
}
