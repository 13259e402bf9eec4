package restore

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

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
	storerun "github.com/formthefog/formation/store/run"
)

// keptFor is how long nodes keep the data of a deleted instance.
const keptFor = 7 * 24 * time.Hour

// onFlag joins the hosts to the command of a restore, so that a resumed one knows that the owner has named some.
const onFlag = " --on "

// Deleted creates a deleted instance again from its last record, and gives it the data that a node has kept.
func Deleted(ctx context.Context, c *client.Client, h client.Ref, to Target) (Result, error) {
	p, err := PlanDeleted(ctx, c, h, to)
	if err != nil {
		return Result{}, err
	}
	return Apply(ctx, c, p)
}

// PlanDeleted tells what Deleted would bring back. It changes nothing, but may wait until the deleted VM has shut down.
func PlanDeleted(ctx context.Context, c *client.Client, h client.Ref, to Target) (*Plan, error) {
	if err := c.RequireOwnersKey("restore"); err != nil {
		return nil, err
	}
	asked := h.Name
	h, records, err := findDeletedRecords(ctx, c, h)
	if err == nil && (to.Name == "" || to.Name == asked && asked != h.Name) {
		to.Name, err = nameOfDeleted(ctx, c, h, records, to.Command)
	}
	if err != nil {
		return nil, err
	}
	if len(records) > 0 && !appinfo.SpecHasVolumes(records[0].Spec) {
		if has, err := hasLeftData(ctx, c, h, records[0], to.AcceptLoss); err != nil {
			return nil, err
		} else if !has {
			return planRecord(ctx, c, records[0], to)
		}
	}
	p := &Plan{target: to}
	pending, err := findResumable(ctx, c, p)
	if e, ok := errors.AsType[*usererr.Error](err); ok && p.Instance.ID != "" {
		if left, _, _ := surveyDeleted(ctx, c); slices.ContainsFunc(left, func(v deletedVolumes) bool { return v.belongTo(h) }) { // an error only loses a hint
			e.Hint("to restore under another name: {form restore --deleted %s --name %s-old}", cmp.Or(h.Text, h.Name), h.Name)
		}
	}
	if err != nil {
		return nil, err
	}
	if p.target.Command = cmp.Or(pending.Command, p.command()); to.On != nil && !strings.Contains(p.target.Command, onFlag) {
		p.target.Command = fmt.Sprintf("%.*s", appspec.MaxRestoreCommand, p.target.Command+onFlag+strings.Join(to.On, ","))
	}
	var living crdt.Record
	if len(records) == 0 {
		if living, err = recordOfLiving(ctx, c, h); err != nil {
			return nil, err
		}
	}
	p.deleted = &deletedVolumes{}
	replicas := 1
	if i := p.Instance; i.ID == "" {
		if living.Spec.ID != "" {
			*p.deleted, err = findUnused(ctx, c, h, living.Spec)
		}
		if err == nil && p.deleted.ID == "" {
			replicas, err = p.findReplicas(ctx, c, h, records)
		}
	} else {
		var spec appspec.Spec
		_, spec, err = c.LoadSpec(ctx, i)
		p.deleted.LeftVolumes = api.LeftVolumes{ID: pending.ID, Pack: i.Pack, Secrets: spec.HeldFor}
		for slot := p.Slot + 1; slot < spec.Replicas; slot++ {
			if r := spec.Restores[slot]; !r.On.IsZero() && appinfo.AwaitsData(spec, i, slot) {
				p.further = append(p.further, deletedVolumes{node: r.On, ID: r.ID, Slot: slot})
			}
		}
		replicas = spec.Replicas
	}
	if living.Spec.ID != "" {
		records = append(records, living)
	}
	if err == nil {
		err = completeDeletedPlan(ctx, c, p, h, records, replicas)
	}
	if err != nil {
		return nil, err
	}
	p.Describe(ctx, c)
	return p, nil
}

// findDeletedRecords returns the records of the deleted instances that h names, newest first. For a service in a
// shared VM, it returns the name of that VM.
func findDeletedRecords(ctx context.Context, c *client.Client, h client.Ref) (client.Ref, []crdt.Record, error) {
	all, err := edit.DeletedRecords(ctx, c)
	hasName := func(r crdt.Record) bool { return slices.Contains(backup.ListNames(r.Spec.Name, r.Spec.Env), h.Name) }
	if at := slices.IndexFunc(all, hasName); at >= 0 && all[at].Spec.Name != h.Name {
		progress.Note(ctx, client.KindSharedVM, "%s ran in the VM of %s, so this applies to all services of that VM", h.Name, all[at].Spec.Name)
		h.Name = all[at].Spec.Name
	}
	return h, slices.DeleteFunc(all, func(r crdt.Record) bool { return r.Spec.Name != h.Name && r.Spec.ID != h.Name }), err
}

// hasLeftData reports whether a node has kept a disk of an instance without volumes, or whether h names a replica whose
// volumes the record's release no longer used. It is also true if an instance with volumes was deleted later, without a
// record. It offers all other volumes.
func hasLeftData(ctx context.Context, c *client.Client, h client.Ref, r crdt.Record, acceptLoss bool) (bool, error) {
	if !wakeup.Sleep(ctx, min(time.Until(r.Time.Add(deletionGrace)), deletionGrace)) {
		return false, ctx.Err()
	}
	var left []deletedVolumes
	var silent []string
	err := c.Watch(ctx, "", func(w *client.Waiting) (_ bool, err error) {
		left, silent, err = surveyVolumes(ctx, c, (*api.Client).DeletedVolumes)
		w.CheckAgainAt(time.Now().Add(checkpoints.ConfirmPause))
		stops := slices.ContainsFunc(left, func(v deletedVolumes) bool { return v.Stopping && v.instanceID() == r.Spec.ID })
		return !stops || w.Passed(w.Begun, shutdownWait), err
	})
	last, _, historyErr := lastEventOfDeleted(ctx, c, h.Name)
	if err := cmp.Or(err, historyErr); err != nil {
		return false, err
	}
	if slices.ContainsFunc(left, func(v deletedVolumes) bool {
		return v.belongTo(h) && v.instanceID() == r.Spec.ID && (v.DiskBytes > 0 || v.Stopping)
	}) {
		return true, nil
	}
	if len(silent) > 0 && !acceptLoss && time.Since(r.Time) < keptFor {
		return false, usererr.Errorf(api.ExitUnreachable, "files that %s has written may be on a node that does not answer: %s; nothing was changed",
			h.Name, strings.Join(silent[:min(len(silent), 10)], ", ")).
			Hint("start that node, and try again").Hint("to start with only the files of its pack: {form restore --deleted %s --accept-loss}", cmp.Or(h.Text, h.Name))
	}
	for _, v := range keepBestCopies(left) {
		switch id := v.instanceID(); {
		case !v.belongTo(h) || v.Stopping && v.Bytes == 0:
		case id == r.Spec.ID && h.Slot < 0:
			progress.Warn(ctx, client.KindRestore, "an earlier release of %s left volumes, which expire at %s\nhint: %s", h.Name, phrase.Time(v.Until), v.offer())
		case id == r.Spec.ID, id == last.Instance && last.Time.After(r.Time):
			return true, nil
		default:
			progress.Warn(ctx, client.KindRestore, "an earlier %s left data\nhint: %s", h.Name, v.offer())
		}
	}
	return false, nil
}

// useRecord makes a deletion's record the source of a plan.
func useRecord(c *client.Client, p *Plan, r crdt.Record) error {
	secrets, err := edit.OpenRecordSecrets(c, r)
	if err != nil {
		return err
	}
	p.Source = backup.Describe(variables.Reveal(c, r.Spec), 0)
	p.Source.Made, p.Source.NoVolumes = time.Time{}, p.deleted == nil
	var values []backup.Secret
	for _, s := range secrets {
		if schedule, err := backup.ParseSchedule(s.Value, r.Spec.ID); err == nil && !edit.IsGuestSecret(s.Name) {
			p.Source.Schedule = &schedule
		} else if edit.IsGuestSecret(s.Name) && !(r.Spec.IsConfidential() && crdt.IsFormerSecretName(s.Name)) {
			values = append(values, backup.Secret{Name: s.Name, Env: s.Env, Value: s.Value})
		}
	}
	if r.Spec.Grant != nil {
		p.from = &diskSource{id: r.Spec.ID, name: r.Spec.Name, grant: r.Spec.Grant, isLatest: true}
	}
	return p.Source.AddSecrets(values, true)
}

// planRecord is PlanDeleted for an instance that has left no data.
func planRecord(ctx context.Context, c *client.Client, r crdt.Record, to Target) (*Plan, error) {
	p := &Plan{target: to}
	if err := useRecord(c, p, r); err != nil {
		return nil, err
	}
	_, err := findResumable(ctx, c, p)
	if i := p.Instance; i.Pack == r.Spec.Pack && maps.Equal(variables.RevealIn(c, i).Spec.Env, to.Env.ApplyTo(p.Source.Env)) {
		// No spec names this kind of restore. An interrupted one has yet to deliver the secrets or the schedule.
		schedule, loadErr := backups.LoadSchedule(ctx, c, i)
		lacksSchedule := p.Source.Schedule != nil && schedule.Instance == ""
		if loadErr != nil || i.Status == api.StatusPending || i.HasCode(codes.AwaitsSecrets) || lacksSchedule {
			err = loadErr
		}
	}
	if err == nil {
		err = planConfidentialRestore(ctx, c, p)
	}
	if err == nil {
		err = planNewInstance(ctx, c, p)
	}
	if err != nil {
		return nil, err
	}
	progress.Note(ctx, client.KindRestore, "no node has data of %s, so it starts with the files of its pack", r.Spec.Name)
	p.Describe(ctx, c)
	return p, nil
}

// completeDeletedPlan completes a plan that has its volumes.
func completeDeletedPlan(ctx context.Context, c *client.Client, p *Plan, h client.Ref, records []crdt.Record, replicas int) (err error) {
	left := p.deleted
	p.Source = backup.Manifest{Pack: left.Pack, Settings: &backup.Settings{SecretNames: left.Secrets}}
	at := slices.IndexFunc(records, func(r crdt.Record) bool { return r.Spec.ID == left.instanceID() })
	if at >= 0 && !appinfo.SpecHasVolumes(records[at].Spec) && (left.Bytes == 0 || left.DiskBytes > 0 && h.Slot < 0) {
		err = useRecord(c, p, records[at]) // a disk fits any pack
		p.Source.NoVolumes, p.Source.DiskBytes = true, cmp.Or(left.DiskBytes, records[at].Spec.DiskBytes)
	} else if at >= 0 {
		err = useRecord(c, p, matchRelease(records[at], left.Pack))
	} else if left.isOnlyDisk() {
		p.Source.NoVolumes, p.Source.DiskBytes = true, left.DiskBytes
	}
	if err != nil {
		return err
	}
	if p.from == nil {
		err = verifyDeletedSource(ctx, c, p, h)
	} else if p.from.slot, err = strconv.Atoi(strings.TrimPrefix(left.ID, p.from.id+"-")); err != nil {
		return usererr.Errorf(api.ExitFailed, "a node offers the volumes %.60q, which belong to no replica; nothing was restored", left.ID)
	}
	if err == nil {
		err = planConfidentialRestore(ctx, c, p)
	}
	if err == nil {
		err = planNewInstance(ctx, c, p)
	}
	if err == nil {
		p.hosts, err = chooseHostsOfDeleted(ctx, c, p)
	}
	if err != nil {
		return err
	}
	if p.Source.Replicas > 1 && replicas == 1 {
		progress.Warn(ctx, client.KindRestore, "%s had %d replicas, and returns with one\nhint: to add empty ones: {form scale %[1]s %d --separate-data}",
			p.Name, p.Source.Replicas)
	}
	p.Source.Replicas = replicas
	if at < 0 {
		return planWithoutRecord(ctx, c, p)
	}
	return nil
}

// matchRelease returns a record with its previous release if the volumes belong to that one. The app is then held
// for the secrets that the later release has replaced.
func matchRelease(r crdt.Record, pack string) crdt.Record {
	if !appinfo.SpecHasVolumes(r.Spec) && !r.Spec.IsConfidential() { // only the last pack that used the volumes can show them
		r.Spec.Pack = pack
	}
	previous, has := r.Spec.Previous()
	if !has || !r.Spec.IsConfidential() || pack == r.Spec.Pack || pack != previous.Pack { // other records have the release that served
		return r
	}
	r.Secrets = slices.DeleteFunc(slices.Clone(r.Secrets), func(s crdt.SecretChange) bool {
		isReplaced := slices.ContainsFunc(r.Spec.Fallback.Secrets, func(f appspec.FormerSecret) bool { return f.Name == s.Was.Name })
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
func nameOfDeleted(ctx context.Context, c *client.Client, h client.Ref, records []crdt.Record, command string) (string, error) {
	if !client.LooksLikeID(h.Name) {
		return h.Name, nil
	}
	last, _, historyErr := lastEventOfDeleted(ctx, c, h.Name) // has the name also once a resumed restore has taken the volumes
	left, _, err := surveyDeleted(ctx, c)
	name := last.Name
	if len(records) > 0 {
		name = records[0].Spec.Name
	} else if at := slices.IndexFunc(left, func(v deletedVolumes) bool { return v.belongTo(h) }); at >= 0 {
		name = cmp.Or(left[at].Name, name)
	}
	if err = cmp.Or(err, historyErr); err != nil || !stmt.IsLabel(name) || name == h.Name {
		return h.Name, err
	}
	p := &Plan{target: Target{Name: name, Command: command}}
	if _, err := findResumable(progress.WithObserver(ctx, func(progress.Event) {}), c, p); err != nil && p.Instance.ID != "" {
		progress.Note(ctx, client.KindRestore, "another instance is now named %s, so this one is named after its ID; --name chooses another name", name)
		return h.Name, nil
	}
	return name, nil // the restore repeats the check, and reports other errors
}

// chooseHostsOfDeleted returns the hosts of a restored instance: the caller's, or else those that it had.
// They must include the node that has kept its volumes. A resumed restore without a choice keeps the
// instance on that node.
func chooseHostsOfDeleted(ctx context.Context, c *client.Client, p *Plan) (hosts hosting.Choice, err error) {
	s := appspec.Spec{Name: p.Name}
	if s.Owner, err = c.Owner(); err != nil {
		return hosts, err
	}
	saved := p.savedSpec()
	switch {
	case p.target.On != nil:
	case strings.Contains(p.target.Command, onFlag):
		_, spec, err := c.LoadSpec(ctx, p.Instance)
		if err != nil || spec.AnyHost {
			return hosting.Choice{IsAny: true}, err
		}
		if len(p.further) > 0 && len(spec.Operators) == 1 {
			return hosts, usererr.Errorf(api.ExitUsage, "the interrupted command had --on, and the other replicas of %s need those hosts", p.Name).
				Hint("%s", p.target.Command)
		}
		progress.Warn(ctx, client.KindHosts, "the interrupted command had --on, and this one has not, so %s stays on its present node\n"+
			"hint: to name its hosts afterwards, use {form update %[1]s --on}", p.Name)
		return hosting.Choice{Keys: spec.Operators}, nil
	case saved.ID != "":
		hosts = hosting.Choice{Keys: saved.Operators, IsAny: saved.AnyHost}
	default:
		if hosts, err = recallHosts(c, p.deleted.instanceID()); err != nil {
			return hosts, err
		}
	}
	if !hosts.IsMade() {
		if hosts, err = ship.ChooseHosts(ctx, c, p.target.On, s, p.grant, true); err == nil && p.target.On == nil && p.Instance.ID == "" && saved.ID == "" {
			err = requireRecordedHosts(ctx, c, p, hosts)
		}
		if err != nil {
			return hosts, err
		}
	}
	if begun := p.Instance.Spec; !hosts.IsMade() && begun.Labels[appspec.HostsLabel] != "" {
		hosts.Keys = begun.Operators
	}
	if !hosts.IsMade() && p.from != nil {
		return hosts, usererr.Errorf(api.ExitUsage, "%s is confidential, and this machine does not know its hosts; nothing was restored", p.Name).
			Hint("name the nodes that you trust, by their peer IDs: --on NODE,…")
	}
	hosts.Apply(&s)
	if p.Instance.ID != "" {
		return hosts, nil
	}
	list, err := hosting.Load(ctx, c, s)
	isHost := func(stmt.Key) bool { return true }
	if err == nil && p.from != nil {
		isHost, err = hosting.Verify(ctx, c, s)
	}
	if err != nil {
		return hosts, err
	}
	for _, v := range p.listDeleted() {
		if !isHost(v.node) {
			return hosts, usererr.Errorf(api.ExitFailed, "the node %s offers the data, and is not one of the hosts; nothing was restored", v.node).
				Hint("if you trust that node with the key of %s, add its peer ID to --on", p.Name)
		}
		if n, _ := list.Find(v.node); !list.Allows(n) {
			name := c.NodeName(ctx, n.Key)
			return hosts, usererr.Errorf(api.ExitFailed, "the data is on %s, which is not one of the hosts; nothing was restored", name).
				Hint("add --on %s; afterwards, {form update %s --on NODE} moves the instance", name, p.Name)
		}
	}
	return hosts, hosting.CheckExposure(ctx, c, s, hosting.PrivateData(false, true), true, advice.Plain("run the command with"))
}
