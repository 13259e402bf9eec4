// Package rollback lists an instance's earlier releases and disks, and returns to them.
//
// [ToRelease] returns to a recorded release with its variables and secrets, and [ToPack] to earlier files with their
// disks. Volumes return only if the request asks for it.
package rollback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// ReleaseRequest names the release that an instance returns to.
type ReleaseRequest struct {
	Instance api.Instance
	Release  int  // its number; 0 means the last one that has served before the latest
	Volumes  bool // the volumes return to their last checkpoint of that release
	// KeepDisk keeps the present disk even if its data hides files of that release, or that release's disk is elsewhere.
	KeepDisk bool
	// Wait waits until a replica is ready, or with All until every replica is.
	Wait, All bool
}

// ReleasePlan is what ToRelease changes. A front end asks with it, and passes its Release to ToRelease.
type ReleasePlan struct {
	Release int              `json:"release"` // 0 if failed releases have pushed its record out
	Pack    string           `json:"pack"`
	Disks   string           `json:"disks"`   // DisksStay, DisksReturn or DisksEmpty
	Changes []release.Change `json:"changes"` // from the latest release; never nil
	// KeptSecrets were set or removed outside a release since then, and stay as they are.
	KeptSecrets []string `json:"kept_secrets"`
	// LeftVolumes are the present volumes that the release lacks. Their data stays on the node.
	LeftVolumes []string `json:"left_volumes,omitempty"`
	// VolumesAt is the time of the oldest checkpoint that the volumes would return to, or nil if a replica has none.
	VolumesAt *time.Time `json:"volumes_at,omitempty"`

	edit                    edit.Edit
	checkpoints             map[int]client.NodeDisk
	sendsPack               bool
	diskName                string // afterwards
	undoesCommit, keepsDisk bool
	returnsData             bool
}

// ToRelease brings back a whole release: its files and disk, its variables and secrets, and the jobs and domains of its
// file. The policy stays. It returns the plan also with an error, once the change is signed.
func ToRelease(ctx context.Context, c *client.Client, r ReleaseRequest) (signed *ReleasePlan, err error) {
	i := r.Instance
	err = c.WithStore(ctx, func(*store.Store) error {
		p, err := PlanToRelease(ctx, c, r)
		if err == nil && p.sendsPack {
			err = packs.PushForInstance(ctx, c, cid.MustParse(p.Pack), i)
		}
		if err != nil {
			return err
		}
		sign := func(e edit.Edit) error {
			err := edit.SignNext(ctx, c, i, e)
			if err == nil {
				signed = p
				p.report(ctx, i.Name)
			}
			return err
		}
		if r.Volumes {
			err = checkpoints.ReturnWithData(ctx, c, i, p.checkpoints, api.DiskTarget{Name: p.diskName, Pack: p.Pack}, func(order func(*appspec.Spec)) error {
				return sign(p.edit.WithOrder(order))
			})
		} else {
			err = sign(p.edit)
		}
		if err == nil && p.sendsPack {
			err = await.ServeUntilStored(ctx, c, cid.MustParse(p.Pack), i.ID, nil, await.DefaultHold)
		}
		return err
	})
	if err == nil {
		i.Pack = signed.Pack
		_, err = await.FinishChange(ctx, c, i, await.Finish{Wait: r.Wait, All: r.All, IsRelease: true})
		err = explainFailure(ctx, c, i.ID, r.Volumes, err)
	}
	return signed, err
}

func (p *ReleasePlan) report(ctx context.Context, name string) {
	if p.Release > 0 {
		otherwise := "nothing differs"
		if p.returnsData {
			otherwise = "only the data differs"
		}
		progress.Note(ctx, edit.KindDifferences, "%s returns to release %d: %s", name, p.Release, cmp.Or(release.Summarize(p.Changes), otherwise))
	}
	if len(p.KeptSecrets) > 0 {
		progress.Note(ctx, client.KindSecrets, "these secrets were set or removed outside a release since then, and stay as they are: %s",
			strings.Join(p.KeptSecrets, ", "))
	}
	if len(p.LeftVolumes) > 0 {
		warnLeftVolumes(ctx, name, p.LeftVolumes)
	}
	switch p.Disks {
	case DisksReturn:
		progress.Note(ctx, client.KindDisk, "the disk of that release returns, and the present one is set aside for seven days: {form disk ls %s}", name)
	case DisksStay:
		if p.undoesCommit {
			noteKeptEdits(ctx, name)
		}
	case DisksEmpty:
		progress.Note(ctx, client.KindDisk,
			"outside its volumes, %s starts with only the pack's files; its present disk is set aside for seven days: {form disk ls %[1]s}", name)
	}
}

// PlanToRelease tells what ToRelease would change, and refuses what ToRelease would refuse. It changes nothing.
func PlanToRelease(ctx context.Context, c *client.Client, r ReleaseRequest) (*ReleasePlan, error) {
	i := r.Instance
	err := cmp.Or(c.RequireOwner(i), ship.CheckMayDeploy(ctx, c, i), checkpoints.RefuseDuringMove(i, -1))
	if err == nil && r.Volumes {
		err = c.RequireGrantKey(ctx, i.ID, "a rollback of its data")
	}
	if err != nil {
		return nil, err
	}
	st, err := edit.LoadState(ctx, c, i)
	if err == nil {
		err = edit.LoadHistory(ctx, c, st)
	}
	if err != nil {
		return nil, err
	}
	if r.Volumes && (r.Release == 0 || r.Release == st.History.Latest().Number) && failsAfterGivingUp(st) {
		return planReturnOfVolumes(ctx, c, st)
	}
	if r.Volumes && r.Release == 0 {
		if err := refuseUnnamedData(st); err != nil {
			return nil, err
		}
	}
	at, isFallback := st.ChooseRelease(r.Release)
	switch {
	case at >= 0 && !isFallback && r.Release == 0 && checkpoints.OpensPort(st.Spec, st.History[at].Spec):
		return nil, usererr.Errorf(api.ExitFailed, "release %d of %s has a public port that is private now; nothing was changed", st.History[at].Number, i.Name).
			Hint("to make it public again, name the release: {form rollback %s --release %d}", i.Name, st.History[at].Number)
	case at >= 0 || isFallback:
	case r.Release == 0:
		return nil, usererr.Errorf(api.ExitNotFound, "%s has no earlier release that has served", i.Name).Hint("to list its releases: {form releases %s}", i.Name)
	default:
		return nil, usererr.Errorf(api.ExitNotFound, "%s has no release %d; the swarm keeps the last %d", i.Name, r.Release, crdt.MaxRecords).
			Hint("to list them: {form releases %s}", i.Name)
	}
	disks, err := c.SurveyDisks(ctx, st.Instance, false, client.SurveyTimeout)
	if err != nil {
		return nil, err
	}
	p := &ReleasePlan{Disks: DisksStay, Changes: []release.Change{}, KeptSecrets: []string{}, keepsDisk: r.KeepDisk, returnsData: r.Volumes}
	if at >= 0 {
		p.Release, p.checkpoints = st.History[at].Number, checkpointsOf(st.History, at, disks.Disks)
	}
	if isFallback {
		err = planReturnToFallback(ctx, c, p, st, disks)
	} else {
		err = c.WithStore(ctx, func(s *store.Store) error { return planReturnToRecord(ctx, c, s, p, st, at, disks) })
	}
	if err == nil && r.Volumes && isFallback {
		err = refuseSeveralTries(ctx, c, st, p.checkpoints, disks.Disks)
	}
	if err == nil && r.Volumes {
		err = checkpoints.CheckVolumeRollback(st.Instance, p.checkpoints, disks.Silent...)
	} else if err == nil && !isFallback && p.Disks == DisksStay && !r.KeepDisk {
		err = refuseConflicts(ctx, c, st.Instance, p.Pack, oldestCheckpointTime(st.Instance, p.checkpoints) != nil, func(flag string) advice.Text {
			return advice.Textf("{form rollback %s --release %d %s}", i.Name, p.Release, flag)
		})
	}
	if err != nil {
		return nil, err
	}
	p.VolumesAt = oldestCheckpointTime(st.Instance, p.checkpoints)
	return p, nil
}

// planReturnToFallback keeps the release that the latest one has not replaced yet. Its VMs go on running.
func planReturnToFallback(ctx context.Context, c *client.Client, p *ReleasePlan, st *edit.State, disks client.DiskSurvey) error {
	p.edit, p.Pack, p.diskName = edit.ConfirmFallback(st.Spec), st.Serving.Spec.Pack, release.DiskOf(st.Serving.Spec)
	if p.Pack != st.Spec.Pack {
		p.checkpoints = checkpointsBefore(disks.Disks, st.Spec)
	}
	if !st.Serving.HasDiskInUse(st.Spec) {
		p.Disks = DisksReturn
	}
	listReturnChanges(c, p, st, st.Serving.Spec, st.FormerSecrets)
	return cmp.Or(checkFallbackDisks(ctx, c, st.Instance, st.Spec, disks), edit.CheckBasis(ctx, c, st, p.edit.Basis))
}

func listReturnChanges(c *client.Client, p *ReleasePlan, st *edit.State, to appspec.Spec, secrets []crdt.Secret) {
	p.Changes = append(p.Changes, edit.DescribeChanges(c, st.Spec, to)...)
	for _, change := range edit.DescribeSecretChanges(c, release.ChangedSecrets(st.Secrets, secrets), secrets) {
		overridesBundle := func(s crdt.Secret) bool {
			return s.Name == change.Name && s.Env && slices.ContainsFunc(st.Secrets, func(o crdt.Secret) bool { return o.Sum == s.Sum })
		}
		if slices.ContainsFunc(secrets, overridesBundle) {
			p.KeptSecrets = append(p.KeptSecrets, change.Name)
		} else {
			p.Changes = append(p.Changes, change)
		}
	}
}

func planReturnToRecord(ctx context.Context, c *client.Client, s *store.Store, p *ReleasePlan, st *edit.State, at int, disks client.DiskSurvey) error {
	i, record := st.Instance, st.History[at]
	secrets, rotated := st.History.SecretsAt(at, st.Secrets)
	p.Pack, p.KeptSecrets = record.Spec.Pack, append(p.KeptSecrets, storerun.DescribeSecrets(rotated)...)
	if err := edit.CheckReturningSecrets(c, st, secrets); err != nil {
		return err
	}
	root, err := findReleasePack(ctx, c, s, p, st, record)
	if err != nil {
		return err
	}
	// A delegate can record anything, so the values that only the owner may change come from the owner's records.
	trusted := st.History.OwnersSpecAt(at, st.Spec)
	next := st.Spec
	release.Of(record.Spec).ApplyTo(&next)
	edit.SetSpecPack(&next, cid.MustParse(p.Pack), root)
	next.Domains = st.Spec.Domains
	edit.KeepServiceName(&next, st.Spec)
	if err := checkReturnFits(st, record, trusted, next); err != nil {
		return err
	}
	if err := chooseReturnDisk(ctx, c, s, p, st, &next, root, disks); err != nil {
		return err
	}
	added := release.AddedDomains(st.Spec)
	file := slices.DeleteFunc(release.Of(trusted).Domains, func(r domain.Rule) bool { return domain.Index(added, r.Address()) >= 0 })
	if next.Domains, err = edit.PlanDomains(ctx, c, owndomain.Edit{File: file, HasFile: true}, next, st.Author.Instances()); err != nil {
		return err
	}
	if next.Partition != st.Spec.Partition {
		if next.Voters, err = hosting.ChooseVoters(ctx, c, hosting.Voters{}, next.Partition, st.Spec); err != nil {
			return err
		}
	}
	if stmt.Key(root.Author) != next.Owner && p.Pack != st.Spec.Pack {
		next.PackProofs = joinProofs(record.Spec.PackProofs, next.PackProofs)
	}
	if len(secrets) > 0 && slices.ContainsFunc(st.History[at+1:], func(r crdt.Record) bool { return r.Verb == "" }) {
		progress.Warn(ctx, client.KindSecrets, "a release of %s after release %d has no record; any secrets that it replaced keep their present values",
			i.Name, p.Release)
	}
	next.Fallback = appspec.Fallback{}
	p.LeftVolumes = listLeftVolumes(ctx, c, s, i, root)
	listReturnChanges(c, p, st, next, secrets)
	p.edit = edit.Edit{
		Verb: edit.VerbRollback, Change: func(s *appspec.Spec) { *s = next }, ReturnsSecrets: &secrets,
		Restarts: len(release.ChangedSecrets(st.FormerSecrets, secrets)) > 0,
		Check: func(now *edit.State) error {
			if api.Revision(now.Spec, now.Secrets) != api.Revision(st.Spec, st.Secrets) {
				return usererr.Errorf(api.ExitFailed, "%s was not rolled back: %w", i.Name, edit.ErrStalePlan).Hint("to see its releases again: {form releases %s}", i.Name)
			}
			return nil
		},
	}
	// The present release would not fit data that returns. A host must not be able to keep a confidential release alive.
	if !p.returnsData && p.Disks != DisksReturn && !st.Spec.IsConfidential() {
		replaced := lists.Map(release.ChangedSecrets(st.Secrets, secrets), func(change crdt.SecretChange) string { return change.Was.Name })
		p.edit.Trial = &edit.Trial{Within: ship.ReadyLimitOf(i, root), AllowsConflicts: p.keepsDisk || p.undoesCommit, Secrets: replaced}
	}
	if err := edit.CheckProtocol(ctx, c, st.Instance, st.Spec, next); err != nil {
		return err
	}
	return ship.CheckJobs(ctx, c, st.Spec, next, i)
}

// joinProofs keeps all proofs of an earlier release, since any of them may be that of its pack.
func joinProofs(earlier, present []string) []string {
	all := slices.Concat(earlier, appinfo.MissingFrom(present, earlier))
	return all[:min(len(all), ship.MaxPackProofs)]
}

// checkReturnFits refuses a release that the instance cannot run as a whole now.
func checkReturnFits(st *edit.State, r crdt.Record, trusted, next appspec.Spec) error {
	refuse := func(why string) *usererr.Error {
		return usererr.Errorf(api.ExitFailed, "%s cannot return to release %d, because %s; nothing was changed", next.Name, r.Number, why)
	}
	switch {
	case st.DescribeRelease(len(st.History)-1).State != edit.ReleaseCurrent && r.Number == st.History.Latest().Number:
		return refuse("that is its latest release, which has not become ready").Hint("to keep the release that serves: {form rollback %s}", next.Name)
	case next.Partition != trusted.Partition && next.Partition != st.Spec.Partition:
		return refuse("its pack has a partition contract that the owner did not sign").Hint("if you trust the pack: {form update %s %s}", next.Name, next.Pack)
	case st.Spec.Partition == appspec.PartitionFence && next.Partition != appspec.PartitionFence && next.Replicas > 1 && appinfo.HasData(st.Instance):
		return refuse("all its replicas would then run, each with its own data").Hint("first run: {form scale %s 1}", next.Name)
	case next.Env[names.ServicesVariable] != st.Serving.Spec.Env[names.ServicesVariable]:
		return refuse("its VM ran other services then").Hint("check out the earlier compose file, and run {form up}, which moves the services")
	}
	return nil
}

// findReleasePack reads the root of a release's pack, and notes whether this machine must send the pack.
func findReleasePack(ctx context.Context, c *client.Client, s *store.Store, p *ReleasePlan, st *edit.State, r crdt.Record) (*rootnode.Root, error) {
	id, err := cid.Decode(p.Pack)
	if err != nil {
		return nil, fmt.Errorf("the pack of release %d: %w", r.Number, err)
	}
	if r.Author != st.Spec.Owner && p.Pack != st.Spec.Pack {
		if err := c.RequireGrantedPack(ctx, st.Spec.ID, p.Pack); err != nil {
			return nil, err
		}
	}
	holders, err := c.API().Holders(ctx, p.Pack)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(appinfo.LiveHosts(st.Instance), func(k stmt.Key) bool { return slices.Contains(holders.Nodes, k) }) {
		if p.sendsPack, err = s.Complete(ctx, id); err != nil {
			return nil, err
		}
	}
	if root := c.FindRoot(ctx, s, p.Pack); root != nil {
		return root, nil
	}
	return nil, cmp.Or(ctx.Err(),
		error(usererr.Errorf(api.ExitNotFound, "release %d of %s has the pack %s, which neither this machine nor a reachable node has; nothing was changed",
			r.Number, st.Spec.Name, p.Pack).
			Hint("run the command on the machine that built the pack, or when its nodes answer: {form node ls}")))
}

// chooseReturnDisk gives next the disk of its release if the replicas' nodes still have that disk. Otherwise it
// chooses as a ship does.
func chooseReturnDisk(
	ctx context.Context, c *client.Client, s *store.Store, p *ReleasePlan, st *edit.State, next *appspec.Spec, root *rootnode.Root, disks client.DiskSurvey,
) error {
	i, present, name := st.Instance, st.Serving.OrLatest(st.Spec), release.DiskOf(*next)
	files, err := packs.Compare(ctx, c, s, present.Pack, cid.MustParse(p.Pack), root)
	if err != nil {
		return err
	}
	hasSameFiles := files == packs.SameFiles || files == packs.SamePack
	isAtHand := slices.ContainsFunc(disks.Disks, func(d client.NodeDisk) bool {
		return d.Name == name && (d.State == api.DiskAside || d.State == api.DiskInUse) && d.IsUsable(i) && (d.HasData || !hasSameFiles)
	})
	if n := len(st.History); n > 1 && i.HasCode(codes.LacksDisk) { // the node lists the disk that it lacks, and still has the one before
		isAtHand = isAtHand || name == release.DiskOf(st.History[n-2].Spec)
	}
	// If a commit has replaced the disk, the earlier one has the changes to undo.
	p.undoesCommit = slices.Contains(commitAncestors(ctx, s, present.Pack), p.Pack)
	needsPresent := hasSameFiles || !root.Run.IsEphemeral() && (p.keepsDisk || slices.ContainsFunc(i.Replicas, appinfo.HasWrittenData))
	switch {
	case name == release.DiskOf(present), needsPresent && (!isAtHand || p.undoesCommit) && client.IsLocked(root) == c.RunsLocked(present, nil):
		name = release.DiskOf(present)
	case p.undoesCommit:
		p.Disks, name = DisksEmpty, ship.NewDiskName()
	case isAtHand:
		p.Disks = DisksReturn
		if next.HasCopies() { // only then does a guest know its last disk
			grant.AllowOlder(next, appinfo.SlotsOf(next)...)
		}
	case slices.ContainsFunc(appinfo.LiveHosts(i), func(k stmt.Key) bool { return slices.Contains(disks.Silent, k) }),
		slices.ContainsFunc(i.Protection, func(p api.Protection) bool { return p.HolderAbsent && !p.Successor.IsZero() }):
		return usererr.Errorf(api.ExitUnreachable, "a node of %s does not answer, and may have the disk of release %d; nothing was changed", i.Name, p.Release).
			Hint("check its nodes, and run the command again: {form status %s}", i.Name)
	case next.HasCopies() && !appinfo.SpecHasVolumes(*next) && !root.Run.IsEphemeral(): // the disk is where such an instance keeps its data
		if err := refuseDiskElsewhere(ctx, c, i, p.Release, name); err != nil {
			return err
		}
		fallthrough
	default:
		p.Disks, name = DisksEmpty, ship.NewDiskName()
	}
	for _, d := range disks.Disks {
		if d.Name == name && (d.State == api.DiskAside || d.State == api.DiskInUse) {
			next.DiskBytes = max(next.DiskBytes, d.Bytes+root.Run.VolumeBytes()) // a disk cannot shrink
		}
	}
	p.diskName = name
	ship.DiskChoice{Name: name}.Apply(next)
	return nil
}

// refuseDiskElsewhere fails if a node that does not run the instance has the used disk of a release, or may have it.
func refuseDiskElsewhere(ctx context.Context, c *client.Client, i api.Instance, number int, name string) error {
	disks, err := c.SurveyDisks(ctx, i, true, client.SurveyTimeout)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(disks.Disks, func(d client.NodeDisk) bool { return d.Name == name && d.State == api.DiskAside && d.HasData })
	if at < 0 {
		err = c.RequireHostsAnswered(ctx, i, disks, fmt.Sprintf("the disk of release %d of %s", number, i.Name))
	} else {
		d := disks.Disks[at]
		e := usererr.Errorf(api.ExitFailed, "the disk of release %d is on %s, but %s runs on another node now; nothing was changed",
			number, c.NodeName(ctx, d.Node), i.Name)
		err = hosting.HintMoveBack(ctx, c, e, i, d.Slot, d.Node, hosting.ThenRunAgain)
	}
	if e, isRefusal := errors.AsType[*usererr.Error](err); isRefusal {
		e.Hint("or go back with the present disk: {form rollback %s --release %d --keep-disk}", i.Name, number)
	}
	return err
}

// checkpointsOf returns, by slot, the last checkpoint of the release at an index. A checkpoint names only its pack, so
// the time tells it from those of later releases with that pack.
func checkpointsOf(h release.History, at int, all []client.NodeDisk) map[int]client.NodeDisk {
	pack, later := h[at].Spec.Pack, h[at+1:]
	if n := slices.IndexFunc(later, func(r crdt.Record) bool { return r.Spec.Pack == pack }); n >= 0 {
		if n > 0 && !h.HasFailed(at+n) {
			all = withoutLaterCheckpoints(all, later[n-1])
		}
		all = slices.DeleteFunc(slices.Clone(all), func(d client.NodeDisk) bool { return appinfo.CompareTimes(d.Since, &later[n].Time) > 0 })
	}
	return latestCheckpoints(all, pack)
}

// withoutLaterCheckpoints omits those that a node has made since the end of a release, whose pack may have run again
// since. It uses the node's own order, because a rollback may fail within seconds, and the owner's clock may be further
// ahead than that.
func withoutLaterCheckpoints(all []client.NodeDisk, r crdt.Record) []client.NodeDisk {
	ends := lists.Filter(all, func(d client.NodeDisk) bool {
		return d.BeforeRelease && d.Pack == r.Spec.Pack && appinfo.CompareTimes(d.Since, &r.Time) >= 0
	})
	return lists.Filter(all, func(d client.NodeDisk) bool {
		return !slices.ContainsFunc(ends, func(end client.NodeDisk) bool {
			return end.Slot == d.Slot && cmp.Or(appinfo.CompareTimes(d.Since, end.Since), strings.Compare(d.Name, end.Name)) >= 0
		})
	})
}

// oldestCheckpointTime returns nil unless each replica's node has one of the checkpoints.
func oldestCheckpointTime(i api.Instance, checkpoints map[int]client.NodeDisk) (oldest *time.Time) {
	for _, r := range i.Replicas {
		if d := checkpoints[r.Slot]; d.Node != r.Node {
			return nil
		} else if oldest == nil || appinfo.CompareTimes(d.Since, oldest) < 0 {
			oldest = d.Since
		}
	}
	return oldest
}
