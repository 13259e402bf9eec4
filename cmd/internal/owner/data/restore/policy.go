package restore

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
	storerun "github.com/formthefog/formation/store/run"
)

// The data of another instance brings its protection along: the site's password, the fence, and the limit to its hosts. An
// instance with the name of its source is the same app, so it also gets the domains, jobs and schedule of backups
// that it lacks. An instance's own backup changes none of these.

func isSitePassword(s edit.Secret) bool { return s.Name == sitepass.SecretName }

func (p *Plan) isOwnBackup() bool {
	return p.Instance.ID != "" && p.Instance.ID == p.Source.Instance
}

func (p *Plan) isSameApp() bool {
	if p.Instance.ID == "" {
		return p.Name == p.Source.Name
	}
	return backups.ShareName(append(appinfo.ListServiceInstances(p.Instance), p.Name), backup.ListNames(p.Source.Name, p.Source.Env))
}

// planProtection chooses the password that an existing instance gets. It fails if that instance would expose the data.
func planProtection(ctx context.Context, c *client.Client, p *Plan) error {
	_, spec, err := c.LoadSpec(ctx, p.Instance)
	if err = cmp.Or(err, edit.RefuseExpired(p.Instance)); err == nil && p.Replaces && !p.mayChangeHosts() {
		err = requireSameHosts(ctx, c, p.Instance, spec, p.target.On)
	}
	if err == nil {
		err = requireSavedHosts(ctx, c, p, spec)
	}
	if err != nil {
		return err
	}
	given := slices.IndexFunc(p.target.Secrets, isSitePassword)
	saved := slices.IndexFunc(p.Source.Secrets, func(s backup.Secret) bool { return s.Name == sitepass.SecretName })
	switch {
	case given >= 0:
		p.password = &p.target.Secrets[given]
	case p.isOwnBackup() || spec.Labels[sitepass.Label] != "":
		return nil
	case saved >= 0:
		p.password = &edit.Secret{Name: sitepass.SecretName, Value: p.Source.Secrets[saved].Value}
	case p.Source.Settings != nil && slices.Contains(p.Source.Settings.SecretNames, sitepass.SecretName):
		return usererr.Errorf(api.ExitUsage, "the site in the backup had a password, which the backup omits, and %s has none; nothing was restored", p.Name).
			Hint("add --site-password with a file that has a password, or first run: {form site password set %s}", spec.Name)
	default:
		return nil
	}
	if spec.IsConfidential() {
		return secrets.ConfidentialPasswordError(p.Name)
	}
	if _, err := sitepass.Parse(p.password.Value); err != nil {
		return usererr.Errorf(api.ExitUsage, "the password for the site of %s cannot be read: %w; nothing was restored", p.Name, err).
			Hint("first set one: {form site password set %s}", spec.Name)
	}
	return hosting.RequireHostsAboveFloor(ctx, c, p.Instance)
}

// requireSavedHosts fails if other nodes than the source's hosts could get the data, unless the owner names them.
func requireSavedHosts(ctx context.Context, c *client.Client, p *Plan, target appspec.Spec) error {
	saved, has := p.savedSpec().Operators, slices.Concat(target.Operators, target.Leaving)
	// The owner has chosen the hosts of an unfinished restore for this data. An older file may be the instance's own.
	isChosen := (len(has) > 0 || target.AnyHost) && (!p.Replaces || p.Source.Instance == "" && p.isSameApp())
	if len(saved) == 0 || p.isOwnBackup() || p.target.On != nil || isChosen ||
		len(has) > 0 && !slices.ContainsFunc(has, func(k stmt.Key) bool { return !slices.Contains(saved, k) }) {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "the backup's data was only for the hosts %s, and other nodes may run %s; nothing was restored",
		c.NodeNames(ctx, saved), p.Name).
		Hint("if those hosts still exist, first run: {form update %s --on %s}", target.Name, joinHosts(saved)).
		Hint("to accept the present hosts of %s, add --on %s", p.Name, cmp.Or(joinHosts(target.Operators), client.AnyHost))
}

func joinHosts(keys []stmt.Key) string { return lists.Join(keys, ",", stmt.Key.String) }

// requireSameHosts fails if on differs from the hosts of an existing instance, which a restore does not
// move. Equal ones pass, so that an interrupted command can be repeated.
func requireSameHosts(ctx context.Context, c *client.Client, i api.Instance, spec appspec.Spec, on client.Hosts) error {
	if on == nil {
		return nil
	}
	hosts, err := hosting.Resolve(ctx, c, on, spec.Operators, spec.Grant)
	if err != nil || slices.Equal(hosts.Keys, spec.Operators) {
		return err
	}
	return usererr.Errorf(api.ExitUsage, "%s exists, and a restore does not change its hosts; nothing was restored", i.Name).
		Hint("change them first, then restore: {form update %s --on %s}", i.Name, strings.Join(on, ",")).
		Hint("or restore a separate instance there: add --name %s-copy", i.Name)
}

// adoptPolicy comes before the data, because a node finishes a restore even if this command ends.
func (j *restoreJob) adoptPolicy(ctx context.Context) error {
	p := j.plan
	if err := j.protectSite(ctx); err != nil || p.isOwnBackup() {
		return err
	}
	if err := j.narrowFence(ctx); err != nil {
		return err
	}
	if !p.Replaces { // its node makes no backup until it has the data
		if _, err := j.continueSchedule(ctx); err != nil {
			return err
		}
	} else if p.isSameApp() && p.Source.Instance != "" {
		if err := j.addDomainsAndJobs(ctx); err != nil {
			return err
		}
	}
	return j.warnNotReturned(ctx)
}

// narrowFence keeps the programs on a restored disk within the fence that they had.
func (j *restoreJob) narrowFence(ctx context.Context) error {
	saved := j.plan.savedSpec().Fence.Network()
	if saved.IsZero() || !j.plan.Replaces {
		return nil
	}
	_, spec, err := j.LoadSpec(ctx, j.inst)
	if err != nil || isClosedCopyOf(j.plan.Source.Spec(), spec) || spec.Fence.IsWithin(saved) || j.plan.Source.LacksItsFence() && !spec.Fence.Network().IsZero() {
		return err
	}
	f := spec.Fence.Narrow(saved)
	err = ship.Update(ctx, j.Client, j.inst, ship.Settings{KeepSSHKeys: true, Fence: fence.Change{Egress: &f.Egress, Isolated: &f.Isolated}})
	return ship.WarnIfHostDown(ctx, err)
}

// finishPolicy follows the data. An earlier schedule would back up the data that the restore replaces.
func (j *restoreJob) finishPolicy(ctx context.Context) error {
	if !j.plan.Replaces || j.plan.isOwnBackup() {
		return nil
	}
	had, err := j.continueSchedule(ctx)
	if had && err == nil {
		if _, err := backups.RunNow(ctx, j.Client, j.inst, j.plan.Slot, false); err != nil {
			progress.Warn(ctx, client.KindBackup, "the newest backup of %s does not have the restored data yet: %v\nhint: {form backups now %[1]s}", j.inst.Name, err)
		}
	}
	return cmp.Or(err, ctx.Err())
}

// protectSite returns once the hosts ask for the password, also for one that an interrupted restore has signed.
func (j *restoreJob) protectSite(ctx context.Context) error {
	p := j.plan
	if p.password == nil && (!p.Replaces || p.isOwnBackup() || j.inst.Spec.Labels[sitepass.Label] == "") {
		return nil
	}
	w, err := edit.NewSecretWriter(ctx, j.Client, j.inst)
	if err != nil {
		return err
	}
	if p.password != nil {
		if err := secrets.SignSitePassword(ctx, w, *p.password); err != nil {
			return err
		}
		progress.Note(ctx, client.KindSecrets, "the site of %s asks for a password from now on", p.Name)
	} else if _, err := w.Reencrypt(ctx, ""); err != nil {
		return err
	}
	frame, err := secrets.OpenPassword(w.Key, w.Author.Secrets(j.inst.ID))
	if err != nil || frame == nil { // with only the label, the hosts close every port
		return err
	}
	return secrets.AwaitSitePassword(ctx, j.Client, j.inst, frame.Salt())
}

// addDomainsAndJobs gives an existing instance those that commands had added to the source.
func (j *restoreJob) addDomainsAndJobs(ctx context.Context) error {
	au, before, err := j.LoadSpec(ctx, j.inst)
	if err != nil {
		return err
	}
	saved, after := j.plan.Source.Spec(), before
	rules := slices.DeleteFunc(domain.Rules(saved.Domains), func(r domain.Rule) bool {
		return r.FromFile || domain.Index(domain.Rules(before.Domains), r.Address()) >= 0
	})
	domains, err := edit.PlanDomains(ctx, j.Client, owndomain.Edit{Restore: rules}, before, au.Instances())
	if err != nil {
		return err
	}
	addJobs := func(s *appspec.Spec) {
		jobs := map[string]appspec.Job{}
		maps.Copy(jobs, saved.Jobs)
		maps.DeleteFunc(jobs, func(_ string, job appspec.Job) bool { return job.FromPack })
		maps.Copy(jobs, s.Jobs)
		s.JobsPaused = s.JobsPaused || saved.JobsPaused
		jobspec.Replace(s, jobs)
	}
	addJobs(&after)
	if err := ship.CheckJobs(ctx, j.Client, before, after, j.inst); err != nil { // the data matters more
		progress.Warn(ctx, ship.KindJobs, "the backup's jobs do not return: %v", err)
		addJobs = func(*appspec.Spec) {}
	}
	return edit.Spec(ctx, j.Client, j.inst, func(s *appspec.Spec) {
		addJobs(s)
		if slices.Equal(s.Domains, before.Domains) { // otherwise warnNotReturned names them
			s.Domains = domains
		}
	})
}

// continueSchedule gives the app the schedule of its source, unless it had one, and notes the restore in it.
func (j *restoreJob) continueSchedule(ctx context.Context) (had bool, _ error) {
	p, i := j.plan, j.inst
	s, err := backups.LoadSchedule(ctx, j.Client, i)
	if had = s.Instance != ""; err != nil || had && (!p.isSameApp() || p.Source.Instance == "") {
		return false, err
	}
	warnNone := func(why any) (bool, error) {
		progress.Warn(ctx, client.KindBackup, "%s has no schedule of backups: %v\nhint: to set one, see {form backups set --help}", i.Name, why)
		return false, ctx.Err()
	}
	switch {
	case had:
	case !p.wasScheduled && p.Source.Spec().Backups == (appspec.Backups{}):
		return false, nil
	case !p.isSameApp():
		return warnNone("a copy does not get that of " + p.Source.Name)
	case p.Source.Schedule == nil:
		return warnNone("the backup lacks it, or was read from another place")
	default:
		if s, err = edit.BindSchedule(j.Client, *p.Source.Schedule, i); err != nil {
			return warnNone(err)
		}
	}
	replicas := slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool { return !appinfo.HoldsSlot(r) })
	for _, node := range backups.NodesOfReplicas(replicas) {
		if err := backups.CheckPlaceOn(ctx, j.Client, node, i, s.Place); err != nil { // with a schedule, the status and the alerts keep telling
			progress.Warn(ctx, client.KindBackup, "the backups of %s will fail: %v\nhint: to change their place, see {form backups set --help}", i.Name, err)
		}
	}
	if s.Restored = time.Now().UTC(); p.Source.Made.After(s.Restored) { // a clock may be wrong
		s.Restored = p.Source.Made
	}
	sum, err := backups.SignSchedule(ctx, j.Client, i, s)
	if err != nil {
		return had, err
	}
	progress.Note(ctx, client.KindBackup, "%s is backed up to %s every %s, keeping %s", i.Name, s.Place, backups.EveryText(s.Seconds), s.Keep)
	if !p.Replaces {
		return had, nil
	}
	return had, backups.AwaitSchedule(ctx, j.Client, i, replicas, sum)
}

// warnNotReturned names the settings and secrets in which the instance differs from its source.
func (j *restoreJob) warnNotReturned(ctx context.Context) error {
	p, saved := j.plan, j.plan.Source.Spec()
	au, spec, err := j.LoadSpec(ctx, j.inst)
	if err != nil {
		return err
	}
	if saved.PublicChain && !spec.PublicChain && p.isSameApp() {
		progress.Warn(ctx, client.KindSettings, "visitors can no longer verify %s\nhint: to allow that again, see {form verify --help}", p.Name)
	}
	if saved.Phase == appspec.PhaseStopped && p.Instance.ID == "" {
		progress.Note(ctx, client.KindRestore, "%s was stopped, but a new instance starts; to stop it afterwards: {form stop %s}", saved.Name, p.Name)
	}
	if keys := slices.DeleteFunc(slices.Sorted(maps.Keys(saved.Unknown)), func(k string) bool { return k == sandboxwire.RecordKey }); len(keys) > 0 {
		progress.Warn(ctx, client.KindSettings, "%s does not get these settings, which need a newer form: %.60q", p.Name, keys)
	}
	if !p.Replaces {
		return nil
	}
	key, err := j.Key()
	if err != nil {
		return err
	}
	list := backup.ListMissing(saved, variables.Reveal(j.Client, spec))
	for _, s := range p.Source.Secrets {
		switch secret := (edit.Secret{Name: s.Name, Env: s.Env, Value: s.Value}); {
		case secret.IsCurrent(au.Secrets(spec.ID), key):
		case isSitePassword(secret):
			list = append(list, "the site's password")
		case storerun.IsVariablesSecret(s.Name):
			list = append(list, "the secret variables")
		default:
			list = append(list, "the secret "+s.Name)
		}
	}
	if len(list) > 0 {
		progress.Warn(ctx, client.KindSettings, "%s keeps its own settings, so these do not return from the backup: %s\n"+
			"hint: a new instance gets them all; delete %[1]s with {form rm}, and restore again", p.Name, strings.Join(slices.Compact(list), ", "))
	}
	return nil
}
