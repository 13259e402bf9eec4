package restore

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// Target names the replica that gets the data of a restore.
type Target struct {
	Name string // NAME or NAME/N; "" means the source's
	// Env, Labels, Region, On and Replicate change the settings that a new instance gets from the source. Secrets
	// add to the source's secrets, or replace them.
	Env, Labels client.Edits
	Region      *string
	On          client.Hosts
	Replicate   storerun.Replication
	Grant       grant.Options
	// Fence and Reach open a copy, or close a new instance.
	Fence   fence.Change
	Reach   ship.Reach
	Secrets []edit.Secret
	// AllVariables says that Secrets has every secret variable that the app needs, as from a file.
	AllVariables bool
	Scope        checkpoints.Scope
	// New refuses an instance that exists, unless it still waits for this replica's data.
	New bool
	// DiskIsOptional restores only the settings from a backup without volumes, if its disk is not wanted.
	DiskIsOptional bool
	// AcceptLoss lets Deleted take a standby's copy, if the holder's volumes cannot be found.
	AcceptLoss bool
	// Command tells people how to repeat the restore. The instance's status shows it while the
	// replica waits for its data. A clone resumes only if it is the same.
	Command string
}

// Plan is what a restore would change. Its fields are for reading.
type Plan struct {
	Source   backup.Manifest
	Instance api.Instance // its ID is "" if the restore creates it
	Name     string
	Slot     int
	// Replaces is true if the replica may have data, which then becomes a checkpoint.
	Replaces bool
	// IsLost means that no node that answers has that data. Another node then takes the replica.
	IsLost bool
	// ReplacesDisk and ChangesPack say what an existing instance gets beyond the volumes.
	ReplacesDisk, ChangesPack bool
	LeftOut                   checkpoints.Omission // warns that the disk does not return
	// HeldFor names the secrets that a new instance lacks. Its app does not start without them.
	HeldFor []string

	target  Target
	secrets []edit.Secret // of a new instance
	// Exactly one of these three has the data.
	writeDisk func(w io.Writer, withDisk bool) error
	deleted   *deletedVolumes

	isRepeatable bool             // writeDisk can be called again
	further      []deletedVolumes // of the replicas that follow deleted

	from  *diskSource    // nil unless the source is confidential
	grant *appspec.Grant // with from: the target's

	hosts          hosting.Choice // of a deleted instance, once it has its volumes
	laterFence     fence.Fence
	renamedTo      string // the present name of the source, if that lives under another one
	laterNetworks  []string
	isLaterPrivate bool
	laterHosts     hosting.Choice // see savedSpec

	password     *edit.Secret // for the site of an existing instance
	wasScheduled bool         // the source is a scheduled backup
}

// CheckBackup reads a backup to its end, and returns an error unless it is complete and made for
// key. label names it in errors.
func CheckBackup(r io.Reader, label string, key ed25519.PrivateKey) (backup.Manifest, error) {
	m, err := backup.Check(r, key)
	return m, explainBackupError(label, err)
}

// OpenBackup opens a backup for NewPlan. If r can seek, it first checks the whole backup, so
// that a damaged one changes nothing.
func OpenBackup(r io.Reader, label string, key ed25519.PrivateKey) (*backup.File, error) {
	if again, ok := r.(io.Seeker); ok {
		if start, err := again.Seek(0, io.SeekCurrent); err == nil { // a pipe cannot seek
			if _, err := CheckBackup(r, label, key); err != nil {
				return nil, err
			}
			if _, err := again.Seek(start, io.SeekStart); err != nil {
				return nil, err
			}
		}
	}
	b, err := backup.Open(r, key)
	return b, explainBackupError(label, err)
}

func explainBackupError(label string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, backup.ErrWrongOwner):
		return usererr.Errorf(api.ExitNotAllowed, "%s: %w", label, err).
			Hint("use the key that made the backup: restore it with {form key import}, or set FORM_CONFIG to its kit")
	}
	return usererr.Errorf(api.ExitUsage, "%s: %w; nothing was changed", label, err).Hint("the file may be truncated; check its size, or use another backup")
}

// NewPlan works out how a backup would be restored. It puts the backup's pack into the store,
// and changes nothing in the swarm. An existing instance keeps its release and secrets; see Scope and
// policy.go.
func NewPlan(ctx context.Context, c *client.Client, b *backup.File, to Target) (*Plan, error) {
	p := &Plan{Source: b.Manifest, target: to, writeDisk: b.Disks, isRepeatable: b.CanRewind()}
	return completeRestorePlan(ctx, c, p, b.Pack)
}

// completeRestorePlan completes a plan that has its source and target. OpenPack returns the source's CAR.
func completeRestorePlan(ctx context.Context, c *client.Client, p *Plan, openPack func() (io.Reader, error)) (*Plan, error) {
	to := p.target
	if err := verifyConfidentialSource(ctx, c, p); err != nil {
		return p, err
	}
	err := c.WithStore(ctx, func(s *store.Store) error {
		if err := findTarget(ctx, c, p); err != nil {
			return err
		}
		if to.New && p.Replaces {
			return usererr.Errorf(api.ExitUsage, "%s exists, and has data; nothing was changed", p.Name).Hint("choose another name, as with --name %s-restored", p.Name)
		}
		if err := planConfidentialRestore(ctx, c, p); err != nil {
			return err
		}
		if err := importBackupPack(ctx, c, s, p.Source.Pack, openPack); err != nil {
			return err
		}
		if to.DiskIsOptional && p.Source.NoVolumes && p.Source.HasData() && p.hasUnwantedDisk(ctx, c, s) {
			progress.Note(ctx, checkpoints.KindLeftOut, "%s has no volumes, and the files that it had changed are left out; --with-pack restores them", p.Name)
			p.Source.DiskBytes = 0
		}
		if !p.Source.HasData() {
			return nil
		}
		if p.Instance.ID == "" {
			return checkNewInstanceGetsData(p)
		}
		if p.Source.DiskBytes > 0 || to.Scope == checkpoints.ScopeWithPack {
			d, err := checkpoints.PlanDiskReturn(ctx, c, p.Instance, api.Replica{}, p.savedDisk(), to.Scope)
			if p.ReplacesDisk, p.ChangesPack, p.LeftOut = d.To != nil, d.Change != nil, d.LeftOut; err != nil || p.ChangesPack {
				return err
			}
		}
		return checkVolumesMatch(ctx, c, s, p.Instance, p.Source)
	})
	if err == nil {
		err = planNewInstance(ctx, c, p)
	}
	return p, err
}

// hasUnwantedDisk reports whether the owner asks only for volumes, or has given the disk up with its release.
func (p *Plan) hasUnwantedDisk(ctx context.Context, c *client.Client, s *store.Store) bool {
	if p.target.Scope != checkpoints.ScopeUsual || !p.Replaces {
		return p.target.Scope == checkpoints.ScopeVolumes
	}
	root := c.FindRoot(ctx, s, p.Source.Pack)
	return root != nil && root.Run.IsEphemeral() && !packs.HaveSameFiles(ctx, c, s, p.Instance.Pack, p.Source.Pack)
}

func (p *Plan) savedDisk() checkpoints.SavedDisk {
	return checkpoints.SavedDisk{What: "the backup", Pack: p.Source.Pack, Bytes: p.Source.DiskBytes, HasVolumes: !p.Source.NoVolumes}
}

// checkNewInstanceGetsData refuses to create an instance that could get nothing of its source.
func checkNewInstanceGetsData(p *Plan) error {
	if p.Source.NoVolumes && p.target.Scope == checkpoints.ScopeVolumes {
		return usererr.Errorf(api.ExitUsage, "the backup has no volumes, only a disk").Hint("omit --volumes-only")
	}
	return nil
}

func importBackupPack(ctx context.Context, c *client.Client, s *store.Store, pack string, openPack func() (io.Reader, error)) error {
	car, err := openPack()
	if err != nil {
		return err
	}
	id, err := s.Import(ctx, car)
	if errors.Is(err, store.ErrNotFound) || errors.Is(err, store.ErrIncomplete) {
		if c.FindRoot(ctx, s, pack) != nil {
			return nil // the swarm has the pack
		}
		return usererr.Errorf(api.ExitNotFound, "the backup was made with --no-base, and this machine lacks the base of its pack; nothing was changed").
			Hint("if the pack has the swarm's default base: {form base import default}").
			Hint("otherwise give that command the base's FILE.car, or restore a backup that contains the base")
	}
	if err == nil && id.String() != pack {
		err = fmt.Errorf("the backup contains pack %s, but its manifest names %s", id, pack)
	}
	return err
}

// findTarget sets the plan's Name, Slot, Instance and Replaces.
func findTarget(ctx context.Context, c *client.Client, p *Plan) error {
	to := p.target
	if err := p.findRenamedSource(ctx, c); err != nil {
		return err
	}
	h, err := client.ParseRef(cmp.Or(to.Name, p.renamedTo, p.Source.Name))
	if err != nil {
		return err
	}
	if err := cmp.Or(c.RequireOwnersKey("restore"), ship.Settings{Env: to.Env, Labels: to.Labels, Region: to.Region, Reach: to.Reach}.Check("")); err != nil {
		return err
	}
	i, h, err := c.Find(ctx, h)
	replicas := max(p.Source.Replicas, 1)
	switch {
	case err == nil:
		client.NoteWholeVM(ctx, i)
		p.Instance, h.Name, replicas = i, i.Name, i.Desired.Replicas
	case client.ExitCode(err) != api.ExitNotFound:
		return err
	case !stmt.IsLabel(h.Name):
		return errInvalidName(h.Name)
	}
	p.Name, p.Slot = h.Name, h.Slot
	if h.Slot < 0 {
		p.Slot = max(min(p.Source.Slot, replicas-1), 0)
	}
	if p.Slot >= replicas {
		return usererr.Errorf(api.ExitNotFound, "%s has no replica %d", p.Name, p.Slot).Hint("name one of its %s, counted from 0", phrase.Count(replicas, "replica"))
	}
	if p.Instance.ID == "" {
		return p.checkNewName()
	}
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	_, spec, err := c.LoadSpec(ctx, i)
	wasLost := spec.RestoreFloor(p.Slot) > 0
	p.Replaces = wasLost || !appinfo.AwaitsData(spec, i, p.Slot)
	p.IsLost = p.Replaces && p.writeDisk != nil && (isLost(i, p.Slot) || wasLost && !appinfo.HasHolder(i, p.Slot))
	if err == nil && p.Replaces && p.writeDisk != nil && !p.IsLost {
		p.IsLost, err = staysUnclaimed(ctx, c, spec, i, p.Slot)
	}
	return err
}

func errInvalidName(name string) error {
	return usererr.Errorf(api.ExitUsage, "%.80q is not a valid instance name", name).Hint("use at most 63 lower-case letters, digits and hyphens")
}

// findResumable is findTarget for a restore that must create its instance. It accepts an instance
// that the same command has left without data, and returns that restore.
func findResumable(ctx context.Context, c *client.Client, p *Plan) (appspec.Restore, error) {
	if err := findTarget(ctx, c, p); err != nil || p.Instance.ID == "" {
		return appspec.Restore{}, err
	}
	_, spec, err := c.LoadSpec(ctx, p.Instance)
	if err != nil {
		return appspec.Restore{}, err
	}
	for slot := range spec.Replicas {
		r := pendingRestore(spec, slot)
		isSameCommand := r.Command == p.command() || strings.HasPrefix(r.Command, p.command()+onFlag)
		if appinfo.AwaitsData(spec, p.Instance, slot) && isSameCommand {
			progress.Note(ctx, client.KindRestore, "%s exists without its data; resuming the interrupted command", p.Name)
			p.Replaces, p.Slot = false, slot
			return r, nil
		}
	}
	return appspec.Restore{}, usererr.Errorf(api.ExitUsage, "instance %s already exists", p.Name).
		Hint("if a command that created it was interrupted, the nodes have finished it: {form status %s}", p.Name).
		Hint("choose another name, or delete that one first: {form rm %s}", p.Name)
}

// openVariables gives the source plain variables and jobs, because its boxes open only for its own instance.
func (p *Plan) openVariables(c *client.Client) (err error) {
	id := p.Source.Instance
	if p.Source.Env, err = variables.Open(c, id, p.Source.Env); err != nil || p.Source.Settings == nil {
		return err
	}
	settings := new(*p.Source.Settings)
	p.Source.Settings = settings
	if settings.Jobs, err = variables.OpenJobs(c, id, settings.Jobs); err != nil || settings.Whole == nil {
		return err
	}
	whole := new(*settings.Whole)
	settings.Whole = whole
	if whole.Env, err = variables.Open(c, id, whole.Env); err == nil {
		whole.Jobs, err = variables.OpenJobs(c, id, whole.Jobs)
	}
	return err
}

// planNewInstance sets the secrets of an instance that has no data yet, and those that it lacks.
func planNewInstance(ctx context.Context, c *client.Client, p *Plan) (err error) {
	to := p.target
	if err := cmp.Or(p.openVariables(c), p.updateProtection(ctx, c)); err != nil {
		return err
	}
	if p.Instance.ID != "" && p.deleted == nil {
		if err := planProtection(ctx, c, p); err != nil {
			return err
		}
	}
	if p.Replaces {
		others := slices.DeleteFunc(slices.Clone(to.Secrets), isSitePassword)
		if len(to.Env.Set)+len(to.Env.Drop)+len(to.Labels.Set)+len(to.Labels.Drop)+len(others) > 0 || to.Region != nil || to.Replicate.Mode != "" ||
			to.Fence != (fence.Change{}) || to.Reach.Private != nil || to.Reach.Networks != nil {
			progress.Warn(ctx, client.KindSettings,
				"%s exists, so it keeps its own settings and secrets\nhint: to change them: {form update %[1]s}, {form secret set %[1]s}", p.Name)
		}
		return nil
	}
	if err := p.checkCopyCanClose(); err != nil {
		return err
	}
	needed, err := neededSecrets(ctx, c, p.Source)
	if err != nil {
		return err
	}
	given := slices.Clone(to.Secrets)
	for n, s := range given { // a variable stays a variable
		given[n].Env = s.Env || slices.Contains(needed, "$"+s.Name)
	}
	// A secret variable would hide the variable of the same name.
	overridden := slices.AppendSeq(slices.Clone(to.Env.Drop), maps.Keys(to.Env.Set))
	if p.secrets, err = mergeSecrets(p.Source.Secrets, overridden, given); err != nil {
		return err
	}
	needed = slices.DeleteFunc(slices.Clone(needed), func(name string) bool {
		variable, isVariable := strings.CutPrefix(name, "$")
		return isVariable && slices.Contains(overridden, variable) ||
			slices.ContainsFunc(p.Source.Secrets, func(s backup.Secret) bool { return storerun.NeededSecret(s.Name, s.Env) == name })
	})
	if to.AllVariables && p.Source.Settings != nil && slices.ContainsFunc(needed, storerun.IsVariablesSecret) {
		lacking := slices.DeleteFunc(slices.Clone(p.Source.Settings.Variables), func(name string) bool {
			return slices.Contains(overridden, name) || slices.ContainsFunc(given, func(s edit.Secret) bool { return s.Env && s.Name == name })
		})
		if len(lacking) > 0 {
			return usererr.Errorf(api.ExitUsage, "--env-file lacks variables that the app had: %s; nothing was changed", strings.Join(lacking, ", ")).
				Hint("add them to the file; a variable that the app no longer needs may be empty").
				Hint("FORM_ARGUMENT_0, FORM_ARGUMENT_1 and so on, if listed, must be the arguments of the service's command in the compose file")
		}
	}
	p.HeldFor = edit.StillMissing(needed, nil, edit.WithAllVariables(given, to.AllVariables))
	return nil
}

// neededSecrets names the secrets that the app of a backup had. An older backup does not list them.
// Then only an instance of the same name and pack can tell.
func neededSecrets(ctx context.Context, c *client.Client, m backup.Manifest) ([]string, error) {
	if m.Settings != nil {
		return m.Settings.SecretNames, nil
	}
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, err
	}
	for _, s := range au.Instances() {
		if s.Name == m.Name && s.Pack == m.Pack && pendingRestore(s, m.Slot) == (appspec.Restore{}) {
			names := slices.Clone(s.HeldFor)
			for _, secret := range au.Secrets(s.ID) {
				if edit.IsGuestSecret(secret.Name) {
					names = append(names, storerun.NeededSecret(secret.Name, secret.Env))
				}
			}
			return slices.Compact(slices.Sorted(slices.Values(names))), nil
		}
	}
	return []string{appspec.UnknownSecrets}, nil
}

// mergeSecrets returns the secrets of a backup without the variables in drop, and then those in more.
func mergeSecrets(saved []backup.Secret, drop []string, more []edit.Secret) (out []edit.Secret, err error) {
	isReplaced := func(name string) bool {
		return slices.ContainsFunc(more, func(s edit.Secret) bool { return s.Name == name })
	}
	parts := map[string][]byte{}
	for _, s := range saved {
		switch {
		case s.Env && storerun.IsVariablesSecret(s.Name):
			parts[s.Name] = s.Value
		case !isReplaced(s.Name) && !(s.Env && slices.Contains(drop, s.Name)):
			out = append(out, edit.Secret{Name: s.Name, Env: s.Env, Value: s.Value})
		}
	}
	given := map[string][]byte{}
	for _, s := range more {
		if s.Env && storerun.IsVariablesSecret(s.Name) {
			given[s.Name] = s.Value
		} else if !s.Remove {
			out = append(out, s)
		}
	}
	old, err := storerun.UnpackVariables(parts)
	newer, newErr := storerun.UnpackVariables(given)
	if err := cmp.Or(err, newErr); err != nil {
		return nil, err
	}
	variables := map[string]string{}
	for n, entry := range slices.Concat(old, newer) {
		if k, v, _ := strings.Cut(entry, "="); n >= len(old) || !slices.Contains(drop, k) {
			variables[k] = v
		}
	}
	if len(variables) == 0 {
		return out, nil
	}
	bundle, err := ship.BundleVariables(variables)
	return append(out, bundle...), err
}

// checkVolumesMatch refuses a backup that shares no volume with the instance, and warns about those
// of its volumes that the instance lacks.
func checkVolumesMatch(ctx context.Context, c *client.Client, s *store.Store, i api.Instance, m backup.Manifest) error {
	saved := m.Pack
	if i.Pack == saved || m.NoVolumes {
		return nil
	}
	own, source := c.FindRoot(ctx, s, i.Pack), c.FindRoot(ctx, s, saved)
	if own == nil || source == nil {
		return usererr.Errorf(api.ExitUnreachable, "the pack of %s cannot be read, so nobody can tell whether it has the backup's volumes", i.Name).
			Hint("%s", backupPackHint(i.Name, saved)).
			Hint("to restore the backup as a separate instance, add --name with a new name")
	}
	have, from := ship.PathsOf(own.Run.Volumes), ship.PathsOf(source.Run.Volumes)
	switch left := appinfo.MissingFrom(from, have); {
	case len(left) == len(from):
		return usererr.Errorf(api.ExitUsage, "the backup has volumes for %s, but %s has volumes for %s; there is nothing to restore",
			strings.Join(from, ", "), i.Name, cmp.Or(strings.Join(have, ", "), "nothing")).
			Hint("to restore the backup as a separate instance, add --name with a new name")
	case len(left) > 0:
		progress.Warn(ctx, client.KindRestore, "%s has no volume for %s, which is in the backup", i.Name, strings.Join(left, ", "))
	}
	return nil
}

// PlanScheduled is NewPlan for a scheduled backup.
func PlanScheduled(ctx context.Context, c *client.Client, d *backups.Downloaded, to Target) (*Plan, error) {
	write := func(w io.Writer, withSystem bool) error { return d.WriteDisks(ctx, w, withSystem) }
	return completeRestorePlan(ctx, c, &Plan{Source: d.Manifest, target: to, writeDisk: write, isRepeatable: true, wasScheduled: true}, d.OpenPack)
}

// backupPackHint is for a restore into an instance whose own pack may be lost.
func backupPackHint(name, pack string) advice.Text {
	return advice.Textf("if its pack is lost, give it the backup's pack, and restore again: {form ship %s --name %s}", pack, name)
}
