package restore

import (
	"cmp"
	"context"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/data/diskcheck"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// A restore hands the key of its source's disks to the guests of its target. Anybody can write a backup for an owner,
// and nodes write the scheduled ones. So the source, its pack and its settings come only from signed statements.

// diskSource is the confidential slot that a restore's disks come from.
type diskSource struct {
	id, name string
	slot     int
	epoch    uint64         // of the spec in a backup
	grant    *appspec.Grant // as it was then; it has the keys of disks that the slot had inherited itself
	isLatest bool           // it is from the record of the deletion
}

// verifyConfidentialSource replaces the manifest of a confidential backup by what the owner has signed.
func verifyConfidentialSource(ctx context.Context, c *client.Client, p *Plan) error {
	m := p.Source
	if m.Confidential == nil {
		return nil
	}
	owner, err := c.Owner()
	if err = cmp.Or(err, c.RequireOwnersKey("restore")); err != nil {
		return err
	}
	spec, sealed, err := m.SignedSpec(owner)
	if err != nil {
		return usererr.Errorf(api.ExitUsage, "the backup of a confidential instance is damaged or forged: %w; nothing was changed", err).Hint("use another backup")
	}
	secrets, err := edit.OpenSecrets(c, sealed)
	if err != nil {
		return err
	}
	signed := backup.Describe(spec, m.Slot)
	signed.Version, signed.Made, signed.DiskBytes, signed.NoVolumes, signed.Confidential = m.Version, m.Made, m.DiskBytes, m.NoVolumes, m.Confidential
	signed.Schedule = m.Schedule // its hosts have the same data
	if m.Settings != nil {       // further names can only hold the app
		signed.Settings.SecretNames = slices.Compact(slices.Sorted(slices.Values(slices.Concat(signed.Settings.SecretNames, m.Settings.SecretNames))))
	}
	values := lists.Map(secrets, func(s edit.Secret) backup.Secret { return backup.Secret{Name: s.Name, Env: s.Env, Value: s.Value} })
	if err := signed.AddSecrets(values, true); err != nil {
		progress.Warn(ctx, client.KindRestore, "the backup cannot name the secret variables of %s: %v", spec.Name, err)
	} else if len(values) == 0 && m.Settings != nil {
		signed.Settings.Variables = m.Settings.Variables
	}
	p.Source, p.from = signed, &diskSource{id: spec.ID, name: spec.Name, slot: m.Slot, epoch: spec.Epoch, grant: spec.Grant}
	return nil
}

// verifyDeletedSource checks what a node says about the volumes of a deleted instance, if that was confidential.
func verifyDeletedSource(ctx context.Context, c *client.Client, p *Plan, h client.Ref) error {
	owner, err := c.Owner()
	if err != nil {
		return err
	}
	v, err := c.LoadSpecs(ctx, owner)
	if err != nil {
		return err
	}
	id := p.deleted.instanceID()
	records, err := c.Memory().List(owner)
	if err != nil {
		return err
	}
	var record grant.Record
	if at := slices.IndexFunc(records, func(r grant.Record) bool { return r.ID == id }); at >= 0 {
		record = records[at]
	}
	var root *rootnode.Root
	isAtHand := false
	if err := c.WithStore(ctx, func(s *store.Store) error {
		if pack, err := cid.Decode(p.Source.Pack); err == nil {
			isAtHand, _ = s.Complete(ctx, pack) // an error means no
		}
		root = c.FindRoot(ctx, s, p.Source.Pack)
		return ctx.Err()
	}); err != nil {
		return err
	}
	if record.ID == "" && h.Name != id {
		if at := slices.IndexFunc(records, func(r grant.Record) bool { return r.Deleted && r.IsCalled(h.Name) }); at >= 0 {
			return usererr.Errorf(api.ExitNotAllowed, "this machine knows %s as the confidential instance %s, but a node offers the volumes of %s; nothing was restored",
				h.Name, records[at].ID, id).
				Hint("name the instance that you mean by its ID: {form restore --deleted ID --name %s}", h.Name)
		}
	}
	if record.ID == "" && (root == nil || root.Run.Confidential == "") {
		return nil // a ship refuses a confidential pack without a source
	}
	slot, err := strconv.Atoi(strings.TrimPrefix(p.deleted.ID, id+"-"))
	switch {
	case err != nil || !v.Deleted(owner, id) || record.ID != "" && !record.IsCalled(h.Name):
		return usererr.Errorf(api.ExitNotAllowed, "a node offers the volumes %.60q, which belong to no deleted instance %s of yours; nothing was restored",
			p.deleted.ID, h.Name).
			Hint("choose another node with --peer")
	case p.Instance.ID != "" || slices.Contains(record.Packs, p.Source.Pack):
	case record.ID != "":
		return usererr.Errorf(api.ExitNotAllowed,
			"a node reports that %s ran the pack %s, which is none of those that this machine has seen it run; the pack could read all its data, so nothing was restored",
			h.Name, p.Source.Pack).
			Hint("run the command on the machine that shipped it").
			Hint("or, if you trust that pack, delete %s, and fetch it: {form pack pull %s}", c.Memory().File(owner, id), p.Source.Pack)
	case !isAtHand:
		return usererr.Errorf(api.ExitNotAllowed,
			"a node reports that %s ran the pack %s, and this machine cannot verify that; the pack could read all its data, so nothing was restored",
			h.Name, p.Source.Pack).
			Hint("run the command on the machine that shipped it").
			Hint("or, if you trust that pack, fetch it and run the command again: {form pack pull %s}", p.Source.Pack)
	}
	p.from = &diskSource{id: id, name: h.Name, slot: slot, grant: cmp.Or(record.Grant, custody.NewGrant(time.Now().Unix(), false))}
	return nil
}

// planConfidentialRestore refuses a restore between a confidential and an ordinary instance, and one that would expose
// its source. It sets the grant of a new instance.
func planConfidentialRestore(ctx context.Context, c *client.Client, p *Plan) (err error) {
	var target appspec.Spec
	if p.Instance.ID != "" {
		if _, target, err = c.LoadSpec(ctx, p.Instance); err != nil {
			return err
		}
	}
	switch {
	case p.from == nil && target.IsConfidential():
		return usererr.Errorf(api.ExitUsage, "%s is confidential, and cannot use the disks of an ordinary instance; nothing was changed", p.Name).
			Hint("restore them as a separate instance with --name, and copy the files with {form cp}")
	case p.from == nil:
		return ship.RefuseGrantOptions(p.Name, p.target.Grant)
	case target.ID != "" && !target.IsConfidential():
		return usererr.Errorf(api.ExitUsage, "%s is ordinary, and cannot open the disks of the confidential instance %s; nothing was changed", p.Name, p.from.name).
			Hint("restore them as a separate instance with --name, and copy the files with {form cp}")
	case target.ID == p.from.id:
		p.grant = target.Grant
		return nil
	}
	owner, err := c.Owner()
	if err != nil {
		return err
	}
	v, err := c.LoadSpecs(ctx, owner)
	if err != nil {
		return err
	}
	record, err := c.Memory().Get(owner, p.from.id)
	if err != nil {
		return err
	}
	deleted, err := edit.DeletedRecords(ctx, c)
	if err != nil {
		return err
	}
	isKnown := record.Grant != nil || p.from.isLatest
	record = p.from.withDeletion(record, deleted)
	if target.ID == "" && p.deleted == nil && !p.from.isLatest {
		if err := useLatestAccess(ctx, c, p, record); err != nil {
			return err
		}
	}
	// The owner may have tightened the grant since the backup.
	source := grant.Conditions(cmp.Or(record.Grant, p.from.grant))
	wasSimulated := source.Simulated
	source.Simulated = wasSimulated && isKnown
	p.grant = target.Grant
	if target.ID == "" {
		if p.grant, err = ship.ChangeGrant(p.Name, source, p.target.Grant); err != nil {
			return err
		}
	}
	_, lives := v.Instance(p.from.id)
	switch {
	case !p.grant.Simulated || source.Simulated:
	case !wasSimulated && (lives || record.ID != "" && !record.Deleted):
		return usererr.Errorf(api.ExitNotAllowed,
			"%s would be UNPROTECTED, and its hosts would get the key to the disks of %s, which is protected; nothing was changed", p.Name, p.from.name).
			Hint("copy the files that it needs with {form cp}")
	case !p.target.Grant.AllowsSimulated():
		return usererr.Errorf(api.ExitNotAllowed, "%s is UNPROTECTED, so its hosts could read the data of %s; nothing was changed", p.Name, p.from.name).
			Hint("to accept that, add --allow-simulated")
	case !wasSimulated:
		progress.Warn(ctx, client.KindConfidential, "the hosts of %s can read all data and backups of %s, which were protected until now", p.Name, p.from.name)
	}
	if wasSimulated && !p.grant.Simulated {
		return usererr.Errorf(api.ExitNotAllowed,
			"%s was UNPROTECTED, so its hosts may have the key of these disks, and could read what %s writes to them; nothing was changed", p.from.name, p.Name).
			Hint("restore into a new instance with --allow-simulated, and copy the files from there with {form cp}")
	}
	return nil
}

// useLatestAccess gives a new instance the hosts and SSH keys that its source had last. A backup may have any spec that
// was ever signed, so without a record it tells which it brings back.
func useLatestAccess(ctx context.Context, c *client.Client, p *Plan, r grant.Record) error {
	saved := p.Source.Settings
	if r.ID != "" && r.Epoch >= p.from.epoch {
		saved.Whole.SSHKeys, saved.Whole.Operators, saved.Whole.AnyHost, saved.Hosts = r.SSHKeys, r.Hosts, r.AnyHost, ""
		if r.AnyHost {
			saved.Hosts = backup.HostsAny
		} else if len(r.Hosts) > 0 {
			saved.Hosts = nodelabel.HostsNamed
		}
		return nil
	}
	var own ship.Settings
	err := own.ChooseSSHKeys(ctx, c, appspec.Spec{})
	var revived []string
	if p.target.On == nil && saved.Hosts == backup.HostsAny {
		revived = append(revived, "any node as a host")
	} else if p.target.On == nil {
		for _, k := range saved.Operators {
			revived = append(revived, "the host "+k.String())
		}
	}
	for _, reader := range readers.ListKeys(nil, appspec.Spec{SSHKeys: appinfo.MissingFrom(saved.SSHKeys, own.SSHKeys)}) {
		revived = append(revived, "the SSH key "+reader.Name)
	}
	if err == nil && len(revived) > 0 {
		progress.Warn(ctx, client.KindConfidential, "%s gets from the backup, although you may have removed them since: %s\n"+
			"hint: --on names other hosts, and {form update %[1]s --ssh-key none} removes the SSH keys", p.Name, strings.Join(revived, ", "))
	}
	return err
}

// allowDisks returns the change of the spec that lets the replica open the restored disks.
func (j *restoreJob) allowDisks() (func(*appspec.Spec), error) {
	from, slot := j.plan.from, j.plan.Slot
	key, err := j.Key()
	return func(s *appspec.Spec) {
		if from == nil {
			return
		}
		former := instancekey.Derive(key, from.id)
		s.Grant = custody.Inherit(s.Grant, instancekey.Derive(key, s.ID), slot, former, from.slot, custody.InheritedKeys(from.grant, former, from.slot)...)
		if !j.plan.Source.NoVolumes {
			grant.RequireData(s, slot)
		}
	}, err
}

// writeCheckedDisks writes the source's disks. It fails for confidential ones that the source's keys do not open.
func (j *restoreJob) writeCheckedDisks(w io.Writer, withDisk bool) error {
	from := j.plan.from
	if from == nil {
		return j.plan.writeDisk(w, withDisk)
	}
	key, err := j.Key()
	if err != nil {
		return err
	}
	var roles []custody.DiskRole
	if withDisk {
		roles = append(roles, custody.RootDisk)
	}
	if !j.plan.Source.NoVolumes {
		roles = append(roles, custody.VolumesDisk)
	}
	source := instancekey.Derive(key, from.id)
	checked := diskcheck.NewWriter(w, append(custody.InheritedKeys(from.grant, source, from.slot), source.Disks(from.slot)), roles...)
	if err := j.plan.writeDisk(checked, withDisk); err != nil {
		return err
	}
	return checked.Finish()
}

// warnUnopened tells what nobody has checked, if a confidential restore ends without a guest. A held app has a guest,
// which has opened its disks.
func (j *restoreJob) warnUnopened(ctx context.Context) {
	if j.plan.from == nil || j.inst.Desired.Phase != string(appspec.PhaseStopped) {
		return
	}
	checked := "form has checked that your key opens them, but only a guest can check their files"
	if j.plan.deleted != nil {
		checked = "they never left their node, so form has checked neither their key nor their files"
	}
	progress.Warn(ctx, client.KindRestore, "%s is stopped, so no guest has opened the restored disks; %s\n"+
		"hint: before you delete any backup: {form start %[1]s}", j.inst.Name, checked)
}
