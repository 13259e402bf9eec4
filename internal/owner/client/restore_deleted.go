package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/backups/backup"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/internal/wakeup"
	storerun "github.com/formthefog/formation/store/run"
)

// onFlag joins the hosts to the command of a restore, so that a resumed one knows that the owner has named some.
const onFlag = " --on "

// RestoreDeleted creates a deleted instance again from its last record, and gives it the volumes that a node has kept.
func (c *Client) RestoreDeleted(ctx context.Context, h Ref, to RestoreTarget) (Restored, error) {
	if err := c.requireOwnersKey("restore"); err != nil {
		return Restored{}, err
	}
	asked := h.Name
	h, records, err := c.findDeletedRecords(ctx, h)
	if err == nil && (to.Name == "" || to.Name == asked && asked != h.Name) {
		to.Name, err = c.nameOfDeleted(ctx, h, records, to.Command)
	}
	if err != nil {
		return Restored{}, err
	}
	if len(records) > 0 && !hasVolumes(records[0].Spec) {
		if has, err := c.hasLeftVolumes(ctx, h, records[0]); err != nil {
			return Restored{}, err
		} else if !has {
			return c.restoreRecord(ctx, records[0], to)
		}
	}
	p := &RestorePlan{target: to}
	pending, err := c.findResumable(ctx, p)
	if e, ok := errors.AsType[*usererr.Error](err); ok && p.Instance.ID != "" {
		if left, _, _ := c.surveyDeleted(ctx); slices.ContainsFunc(left, h.ownedVolumes) { // an error only loses a hint
			e.Hint("to restore under another name: form restore --deleted %s --name %s-old", cmp.Or(h.Text, h.Name), h.Name)
		}
	}
	if err != nil {
		return Restored{}, err
	}
	if p.target.Command = cmp.Or(pending.Command, p.command()); to.On != nil && !strings.Contains(p.target.Command, onFlag) {
		p.target.Command = fmt.Sprintf("%.*s", crdt.MaxRestoreCommand, p.target.Command+onFlag+strings.Join(to.On, ","))
	}
	var living crdt.Record
	if len(records) == 0 {
		if living, err = c.recordOfLiving(ctx, h); err != nil {
			return Restored{}, err
		}
	}
	p.deleted = &deletedVolumes{}
	replicas := 1
	if i := p.Instance; i.ID == "" {
		if living.Spec.ID != "" {
			*p.deleted, err = c.findUnused(ctx, h, living.Spec)
		}
		if err == nil && p.deleted.ID == "" {
			replicas, err = p.findReplicas(ctx, c, h, records)
		}
	} else {
		var spec crdt.Spec
		_, spec, err = c.loadSpec(ctx, i)
		p.deleted.LeftVolumes = api.LeftVolumes{ID: pending.ID, Pack: i.Pack, Secrets: spec.HeldFor}
		for slot := p.Slot + 1; slot < spec.Replicas; slot++ {
			if r := spec.Restores[slot]; !r.On.IsZero() && AwaitsData(spec, i, slot) {
				p.further = append(p.further, deletedVolumes{node: r.On, LeftVolumes: api.LeftVolumes{ID: r.ID, Slot: slot}})
			}
		}
		replicas = spec.Replicas
	}
	if living.Spec.ID != "" {
		records = append(records, living)
	}
	if err == nil {
		err = c.planDeleted(ctx, p, h, records, replicas)
	}
	if err != nil {
		return Restored{}, err
	}
	return c.ApplyRestore(ctx, p)
}

// findDeletedRecords returns the records of the deleted instances that h names, newest first. For a service in a
// shared VM, it returns the name of that VM.
func (c *Client) findDeletedRecords(ctx context.Context, h Ref) (Ref, []crdt.Record, error) {
	all, err := c.DeletedRecords(ctx)
	if at := slices.IndexFunc(all, func(r crdt.Record) bool { return slices.Contains(backup.ListNames(r.Spec.Name, r.Spec.Env), h.Name) }); at >= 0 && all[at].Spec.Name != h.Name {
		progress.Note(ctx, KindSharedVM, "%s ran in the VM of %s, so this applies to all services of that VM", h.Name, all[at].Spec.Name)
		h.Name = all[at].Spec.Name
	}
	return h, slices.DeleteFunc(all, func(r crdt.Record) bool { return r.Spec.Name != h.Name && r.Spec.ID != h.Name }), err
}

// hasLeftVolumes reports whether an older form has deleted an instance with volumes after that of a record, or
// whether h names a replica whose volumes the record's release no longer used. It offers all other volumes.
func (c *Client) hasLeftVolumes(ctx context.Context, h Ref, r crdt.Record) (bool, error) {
	if !wakeup.Sleep(ctx, min(time.Until(r.Time.Add(deletionGrace)), deletionGrace)) {
		return false, ctx.Err()
	}
	left, _, err := c.surveyVolumes(ctx, (*api.Client).DeletedVolumes)
	last, _, historyErr := c.lastEventOfDeleted(ctx, h.Name)
	if err := cmp.Or(err, historyErr); err != nil {
		return false, err
	}
	for _, v := range keepBestCopies(left) {
		switch id := v.instanceID(); {
		case !h.ownedVolumes(v):
		case id == r.Spec.ID && h.Slot < 0:
			progress.Warn(ctx, KindRestore, "an earlier release of %s left volumes, which expire at %s\nhint: %s", h.Name, phrase.Time(v.Until), v.offer())
		case id == r.Spec.ID, id == last.Instance && last.Time.After(r.Time):
			return true, nil
		default:
			progress.Warn(ctx, KindRestore, "an earlier %s left volumes\nhint: %s", h.Name, v.offer())
		}
	}
	return false, nil
}

// useRecord makes a deletion's record the source of a plan.
func (c *Client) useRecord(p *RestorePlan, r crdt.Record) error {
	secrets, err := c.OpenRecordSecrets(r)
	if err != nil {
		return err
	}
	p.Source = backup.Describe(r.Spec, 0)
	p.Source.Made, p.Source.NoVolumes = time.Time{}, p.deleted == nil
	var values []backup.Secret
	for _, s := range secrets {
		if schedule, err := backup.ParseSchedule(s.Value, r.Spec.ID); err == nil && !isGuestSecret(s.Name) {
			p.Source.Schedule = &schedule
		} else if isGuestSecret(s.Name) && !(r.Spec.IsConfidential() && crdt.IsFormerSecretName(s.Name)) {
			values = append(values, backup.Secret{Name: s.Name, Env: s.Env, Value: s.Value})
		}
	}
	if r.Spec.Grant != nil {
		p.from = &diskSource{id: r.Spec.ID, name: r.Spec.Name, grant: r.Spec.Grant, isLatest: true}
	}
	return p.Source.AddSecrets(values, true)
}

// restoreRecord is RestoreDeleted for an instance without volumes.
func (c *Client) restoreRecord(ctx context.Context, r crdt.Record, to RestoreTarget) (Restored, error) {
	p := &RestorePlan{target: to}
	if err := c.useRecord(p, r); err != nil {
		return Restored{}, err
	}
	_, err := c.findResumable(ctx, p)
	if i := p.Instance; i.Pack == r.Spec.Pack && maps.Equal(i.Spec.Env, to.Env.ApplyTo(p.Source.Env)) {
		// No spec names this kind of restore. An interrupted one has yet to deliver the secrets or the schedule.
		if schedule, loadErr := c.LoadSchedule(ctx, i); loadErr != nil || i.Status == api.StatusPending || i.HasCode(codes.AwaitsSecrets) || p.Source.Schedule != nil && schedule.Instance == "" {
			err = loadErr
		}
	}
	if err == nil {
		err = c.planConfidentialRestore(ctx, p)
	}
	if err == nil {
		err = c.planNewInstance(ctx, p)
	}
	if err != nil {
		return Restored{}, err
	}
	progress.Note(ctx, KindRestore, "%s had no volumes, so it starts with the files of its pack", r.Spec.Name)
	return c.ApplyRestore(ctx, p)
}

// planDeleted completes a plan that has its volumes.
func (c *Client) planDeleted(ctx context.Context, p *RestorePlan, h Ref, records []crdt.Record, replicas int) (err error) {
	left := p.deleted
	p.Source = backup.Manifest{Pack: left.Pack, Settings: &backup.Settings{SecretNames: left.Secrets}}
	at := slices.IndexFunc(records, func(r crdt.Record) bool { return r.Spec.ID == left.instanceID() })
	if at >= 0 {
		err = c.useRecord(p, matchRelease(records[at], left.Pack))
	}
	if err != nil {
		return err
	}
	if p.from == nil {
		err = c.verifyDeletedSource(ctx, p, h)
	} else if p.from.slot, err = strconv.Atoi(strings.TrimPrefix(left.ID, p.from.id+"-")); err != nil {
		return usererr.Errorf(api.ExitFailed, "a node offers the volumes %.60q, which belong to no replica; nothing was restored", left.ID)
	}
	if err == nil {
		err = c.planConfidentialRestore(ctx, p)
	}
	if err == nil {
		err = c.planNewInstance(ctx, p)
	}
	if err == nil {
		p.hosts, err = c.chooseHostsOfDeleted(ctx, p)
	}
	if err != nil {
		return err
	}
	if p.Source.Replicas > 1 && replicas == 1 {
		progress.Warn(ctx, KindRestore, "%s had %d replicas, and returns with one\nhint: to add empty ones: form scale %[1]s %d", p.Name, p.Source.Replicas)
	}
	if p.Source.Replicas = replicas; at < 0 {
		return c.planWithoutRecord(ctx, p)
	}
	return nil
}

// matchRelease returns a record with its previous release if the volumes belong to that one. The app is then held
// for the secrets that the later release has replaced.
func matchRelease(r crdt.Record, pack string) crdt.Record {
	if !hasVolumes(r.Spec) && !r.Spec.IsConfidential() { // only the last pack that used the volumes can show them
		r.Spec.Pack = pack
	}
	previous, has := r.Spec.Previous()
	if !has || !r.Spec.IsConfidential() || pack == r.Spec.Pack || pack != previous.Pack { // other records have the release that served
		return r
	}
	r.Secrets = slices.DeleteFunc(slices.Clone(r.Secrets), func(s crdt.SecretChange) bool {
		isReplaced := slices.ContainsFunc(r.Spec.Fallback.Secrets, func(f crdt.FormerSecret) bool { return f.Name == s.Was.Name })
		if isReplaced {
			previous.HeldFor = append(slices.Clip(previous.HeldFor), storerun.NeededSecret(s.Was.Name, s.Was.Env))
		}
		return isReplaced
	})
	r.Spec = previous
	return r
}

// nameOfDeleted returns the name under which a deleted instance returns. If h is an ID, that is the name
// which the instance had, unless another instance has taken it.
func (c *Client) nameOfDeleted(ctx context.Context, h Ref, records []crdt.Record, command string) (string, error) {
	if !looksLikeID(h.Name) {
		return h.Name, nil
	}
	last, _, historyErr := c.lastEventOfDeleted(ctx, h.Name) // has the name also once a resumed restore has taken the volumes
	left, _, err := c.surveyDeleted(ctx)
	name := last.Name
	if len(records) > 0 {
		name = records[0].Spec.Name
	} else if at := slices.IndexFunc(left, h.ownedVolumes); at >= 0 {
		name = cmp.Or(left[at].Name, name)
	}
	if err = cmp.Or(err, historyErr); err != nil || !stmt.IsLabel(name) || name == h.Name {
		return h.Name, err
	}
	p := &RestorePlan{target: RestoreTarget{Name: name, Command: command}}
	if _, err := c.findResumable(progress.WithObserver(ctx, func(progress.Event) {}), p); err != nil && p.Instance.ID != "" {
		progress.Note(ctx, KindRestore, "another instance is now named %s, so this one is named after its ID; --name chooses another name", name)
		return h.Name, nil
	}
	return name, nil // the restore repeats the check, and reports other errors
}

// chooseHostsOfDeleted returns the hosts of a restored instance: the caller's, or else those that it had.
// They must include the node that has kept its volumes. A resumed restore without a choice keeps the
// instance on that node.
func (c *Client) chooseHostsOfDeleted(ctx context.Context, p *RestorePlan) (hosts hostChoice, err error) {
	s := crdt.Spec{Name: p.Name}
	if s.Owner, err = c.Owner(); err != nil {
		return hosts, err
	}
	saved := p.savedSpec()
	switch {
	case p.target.On != nil:
	case strings.Contains(p.target.Command, onFlag):
		_, spec, err := c.loadSpec(ctx, p.Instance)
		if err != nil || spec.AnyHost {
			return hostChoice{isAny: true}, err
		}
		if len(p.further) > 0 && len(spec.Operators) == 1 {
			return hosts, usererr.Errorf(api.ExitUsage, "the interrupted command had --on, and the other replicas of %s need those hosts", p.Name).Hint("%s", p.target.Command)
		}
		progress.Warn(ctx, KindHosts, "the interrupted command had --on, and this one has not, so %s stays on its present node\nhint: to name its hosts afterwards, use form manage update %[1]s --on", p.Name)
		return hostChoice{keys: spec.Operators}, nil
	case saved.ID != "":
		hosts = hostChoice{keys: saved.Operators, isAny: saved.AnyHost}
	default:
		if hosts, err = c.recallHosts(p.deleted.instanceID()); err != nil {
			return hosts, err
		}
	}
	if !hosts.isMade() {
		if hosts, err = c.chooseHosts(ctx, p.target.On, s, p.grant, true); err == nil && p.target.On == nil && p.Instance.ID == "" && saved.ID == "" {
			err = c.requireRecordedHosts(ctx, p, hosts)
		}
		if err != nil {
			return hosts, err
		}
	}
	if begun := p.Instance.Spec; !hosts.isMade() && begun.Labels[crdt.HostsLabel] != "" {
		hosts.keys = begun.Operators
	}
	if !hosts.isMade() && p.from != nil {
		return hosts, usererr.Errorf(api.ExitUsage, "%s is confidential, and this machine does not know its hosts; nothing was restored", p.Name).
			Hint("name the nodes that you trust, by their peer IDs: --on NODE,…")
	}
	if hosts.apply(&s); p.Instance.ID != "" {
		return hosts, nil
	}
	list, err := c.listHosts(ctx, s)
	isHost := func(stmt.Key) bool { return true }
	if err == nil && p.from != nil {
		isHost, err = c.verifyHosts(ctx, s)
	}
	if err != nil {
		return hosts, err
	}
	for _, v := range p.listDeleted() {
		if !isHost(v.node) {
			return hosts, usererr.Errorf(api.ExitFailed, "the node %s offers the volumes, and is not one of the hosts; nothing was restored", v.node).
				Hint("if you trust that node with the key of %s, add its peer ID to --on", p.Name)
		}
		if n, _ := list.find(v.node); !list.allows(n) {
			name := c.NodeName(ctx, n.Key)
			return hosts, usererr.Errorf(api.ExitFailed, "the volumes are on %s, which is not one of the hosts; nothing was restored", name).
				Hint("add --on %s; afterwards, form manage update %s --on NODE moves the instance", name, p.Name)
		}
	}
	return hosts, c.checkExposure(ctx, s, privateData(false, true), true, "run the command with")
}
