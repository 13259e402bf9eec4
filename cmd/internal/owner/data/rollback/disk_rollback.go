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
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store"
)

// PackRequest says how far an instance goes back.
type PackRequest struct {
	Instance api.Instance
	Back     int    // the number of releases with other files; 0 means 1
	Volumes  bool   // the volumes return to their content at the end of that release
	KeepDisk bool   // the app's data may hide files of that pack; otherwise such a conflict is refused
	Pack     string // if set, the rollback fails unless Back leads to this pack
	// Wait waits until a replica is ready, or with All until every replica is.
	Wait, All bool
}

// rollbackPlan is a rollback that has passed its checks.
type rollbackPlan struct {
	step        Step
	spec        appspec.Spec
	disks       client.DiskSurvey
	checkpoints map[int]client.NodeDisk // by slot, from the end of the step's release
	hasSecrets  bool
}

// PlanToPack tells where ToPack would lead, and refuses what ToPack would refuse. It changes nothing.
// A front end asks with the step, and passes its Pack to ToPack.
func PlanToPack(ctx context.Context, c *client.Client, r PackRequest) (Step, error) {
	p, err := planRollback(ctx, c, r)
	if err == nil && !p.step.IsFallback && p.step.Disks == DisksReturn {
		err = checkDiskRestore(ctx, c, DiskRestoreRequest{Instance: r.Instance, Disk: p.step.disk.Name, isRollback: true}, p.disks)
	}
	if p.step.Replicas = r.Instance.Desired.Replicas; err != nil || p.step.IsFallback {
		return p.step, err
	}
	err = c.WithStore(ctx, func(s *store.Store) error {
		root := c.FindRoot(ctx, s, p.step.Pack)
		if root == nil {
			return ctx.Err()
		}
		p.step.LeftVolumes = listLeftVolumes(ctx, c, s, r.Instance, root)
		p.step.Replicas = checkpoints.ReplicasWithEarlierPack(ctx, c, s, r.Instance, root)
		return ctx.Err()
	})
	return p.step, err
}

func planRollback(ctx context.Context, c *client.Client, r PackRequest) (p rollbackPlan, err error) {
	i, back := r.Instance, cmp.Or(r.Back, 1)
	if back < 0 {
		return p, usererr.Errorf(api.ExitUsage, "%d is not a valid number of releases", back)
	}
	if err := ship.CheckMayDeploy(ctx, c, i); err != nil { // the nodes would show such a key no disk
		return p, err
	}
	if p.disks, err = Disks(ctx, c, i); err == nil {
		err = checkpoints.RefuseDuringMove(i, -1)
	}
	if err == nil && r.Volumes {
		err = c.RequireGrantKey(ctx, i.ID, "a rollback of its data")
	}
	if err != nil {
		return p, err
	}
	au, err := c.LoadAuthorFor(ctx, i.ID)
	if err != nil {
		return p, err
	}
	p.spec, _ = client.FindSpec(au, i.ID)
	p.hasSecrets = slices.ContainsFunc(au.Secrets(i.ID), func(s crdt.Secret) bool { return edit.IsGuestSecret(s.Name) })
	steps, err := listRollbackSteps(ctx, c, i, p.spec, p.disks.Disks)
	if err != nil {
		return p, err
	}
	if back > len(steps) {
		return p, explainMissingRelease(ctx, c, i, p.disks, back, len(steps))
	}
	switch p.step = steps[back-1]; {
	case r.Pack != "" && r.Pack != p.step.Pack:
		return p, usererr.Errorf(api.ExitFailed, "%s was not rolled back: %w", i.Name, edit.ErrStalePlan).
			Hint("to see its releases again: {form pack history %s}", i.Name)
	case p.step.IsFallback:
		p.checkpoints = checkpointsBefore(p.disks.Disks, p.spec)
		err = checkReturnToFallback(ctx, c, au, r, p)
	default:
		if steps[0].IsFallback {
			p.disks.Disks = withoutAsideDisks(p.disks.Disks, p.spec.Pack)
		}
		p.checkpoints = latestCheckpoints(p.disks.Disks, p.step.Pack)
		if err = edit.CheckNext(ctx, c, i, edit.OnServing); err == nil {
			err = checkEarlierRelease(ctx, c, i, p.step, p.disks)
		}
	}
	if err == nil && r.Volumes {
		err = checkpoints.CheckVolumeRollback(i, p.checkpoints, p.disks.Silent...)
	}
	if err == nil && !r.Volumes && !r.KeepDisk && !p.step.IsFallback && p.step.Disks == DisksStay {
		err = refuseConflicts(ctx, c, i, p.step.Pack, p.step.HasVolumes, func(flag string) advice.Text {
			return advice.Textf("{form disk rollback %s %d %s}", i.Name, back, flag)
		})
	}
	return p, err
}

// checkReturnToFallback refuses a plan whose step gives up the latest release.
func checkReturnToFallback(ctx context.Context, c *client.Client, au *crdt.Author, r PackRequest, p rollbackPlan) error {
	if err := checkFallbackDisks(ctx, c, r.Instance, p.spec, p.disks); err != nil {
		return err
	}
	st, err := edit.ReadState(ctx, c, au, r.Instance)
	if err != nil {
		return err
	}
	if err := edit.CheckBasis(ctx, c, st, edit.ConfirmFallback(p.spec).Basis); err != nil || !r.Volumes {
		return err
	}
	return refuseSeveralTries(ctx, c, st, p.checkpoints, p.disks.Disks)
}

// explainMissingRelease returns the error for a rollback by more releases than a survey has found.
func explainMissingRelease(ctx context.Context, c *client.Client, i api.Instance, disks client.DiskSurvey, back, found int) error {
	err := c.RequireHostsAnswered(ctx, i, disks, "the disk of that release of "+i.Name)
	if e, isSilent := errors.AsType[*usererr.Error](err); isSilent {
		return e.Hint("or go back without that disk: find the earlier pack with {form pack ls}, and run: {form update %s CID}", i.Name)
	} else if err != nil {
		return err
	}
	c.NoteSilentNodes(ctx, disks)
	return usererr.Errorf(api.ExitNotFound, "%s cannot go back %s: it counts only releases with other files, and found %d",
		i.Name, phrase.Count(back, "release"), found).
		Hint("to return to any release, also one that changed only settings: {form rollback %s}", i.Name).
		Hint("to list the releases: {form releases %s}", i.Name)
}

// checkEarlierRelease fails if an instance may not run the pack of a step, or cannot get its latest disk.
func checkEarlierRelease(ctx context.Context, c *client.Client, i api.Instance, step Step, disks client.DiskSurvey) error {
	if err := cmp.Or(c.RequireGrantedPack(ctx, i.ID, step.Pack), checkpoints.RefuseOpenedPort(ctx, c, i, step.Pack)); err != nil {
		return err
	}
	if step.Disks == DisksReturn {
		if err := checkDiskUsable(ctx, c, i, step.disk, disks.Disks); err != nil {
			return cmp.Or(checkpoints.CheckSilentHolders(ctx, c, i, disks, step.disk), err)
		}
	}
	chosen := slices.DeleteFunc(slices.Clone(disks.Disks), func(d client.NodeDisk) bool {
		return d.State != api.DiskAside || d.Name != step.disk.Name || !d.IsUsable(i)
	})
	return checkpoints.CheckLatestDisks(ctx, c, i, chosen, disks, true)
}

// ToPack returns an instance to an earlier pack, and to the disks that ran with it if it has had others since. Undoing a
// commit never brings earlier disks back, because they contain the committed changes.
func ToPack(ctx context.Context, c *client.Client, r PackRequest) (done Reverted, err error) {
	p, err := planRollback(ctx, c, r)
	if err != nil {
		return done, err
	}
	sign := func(order func(*appspec.Spec)) (err error) {
		done, err = signRollback(ctx, c, r.Instance, p, order)
		return err
	}
	if r.Volumes {
		err = checkpoints.ReturnWithData(ctx, c, r.Instance, p.checkpoints, p.diskAfterwards(), sign)
	} else {
		err = sign(nil)
	}
	if err == nil && (r.Wait || !p.step.IsFallback && p.step.Disks != DisksReturn) {
		err = await.FinishRelease(ctx, c, r.Instance.ID, await.Release{Pack: done.Pack, All: r.All}, r.Wait)
		err = explainFailure(ctx, c, r.Instance.ID, r.Volumes, err)
	}
	return done, err
}

// diskAfterwards is zero if the replicas get empty disks.
func (p rollbackPlan) diskAfterwards() api.DiskTarget {
	switch previous, _ := p.spec.Previous(); {
	case p.step.IsFallback:
		return api.DiskTarget{Name: release.DiskOf(previous), Pack: p.step.Pack}
	case p.step.Disks == DisksEmpty:
		return api.DiskTarget{}
	}
	return api.DiskTarget{Name: p.step.disk.Name, Pack: p.step.Pack}
}

// signRollback signs the release of a plan. order is nil if the volumes stay.
func signRollback(ctx context.Context, c *client.Client, i api.Instance, p rollbackPlan, order func(*appspec.Spec)) (done Reverted, err error) {
	if p.step.IsFallback {
		e := edit.ConfirmFallback(p.spec)
		if order != nil {
			e = e.WithOrder(order)
		}
		if err = edit.SignNext(ctx, c, i, e); err == nil {
			done.Pack = p.step.Pack
		}
		return done, err
	}
	to := p.step.disk
	if p.hasSecrets {
		progress.Note(ctx, client.KindSecrets, "%s keeps its present secrets, which may be newer than that release\nhint: to change one: {form secret set %[1]s KEY}",
			i.Name)
	}
	if p.step.Disks == DisksReturn {
		progress.Note(ctx, client.KindDisk, "going back to pack %s, which ran until %s; rollback skips releases that changed only settings",
			phrase.ShortCID(to.Pack), phrase.Time(to.Since))
		return restoreDisk(ctx, c, DiskRestoreRequest{Instance: i, Disk: to.Name, order: order, isRollback: true}, p.disks)
	}
	if p.step.Disks == DisksEmpty && to.Name != "" { // this disk contains the changes to undo
		progress.Note(ctx, client.KindDisk,
			"the replicas get empty disks, without the manual changes; the disks with those changes are kept for a week: {form disk restore %s %s}", i.Name, to.Name)
	}
	if p.step.Disks == DisksStay && p.step.undoesCommit {
		noteKeptEdits(ctx, i.Name)
	}
	return shipEarlierPack(ctx, c, i, p.step, order)
}

// checkFallbackDisks fails if a replica with copies has ended its trial, and has left the disk of the
// fallback on another node. The other replicas may still have undone the release.
func checkFallbackDisks(ctx context.Context, c *client.Client, i api.Instance, spec appspec.Spec, disks client.DiskSurvey) error {
	previous, _ := spec.Previous()
	disk := appspec.Incarnation(&previous, previous.Pack)
	for _, r := range i.Replicas {
		if i.HasCopies() && !r.OnTrial && disk != appspec.Incarnation(&spec, spec.Pack) && !client.HasDisk(disks.Disks, r, disk) {
			return usererr.Errorf(api.ExitFailed, "%s/%d is on %s, which lacks the disk of the previous release; nothing was changed",
				i.Name, r.Slot, c.NodeName(ctx, r.Node)).
				Hint("find the node with disk %s, and move the replica there: {form disk ls %s}", disk, i.Name).
				Hint("or return to the pack with empty disks: {form update %s %s --new-disk}", i.Name, previous.Pack)
		}
	}
	return nil
}

// checkpointsBefore returns, by slot, the checkpoint from the end of the release that a spec falls
// back to. That release has run again since, so it may have later checkpoints.
func checkpointsBefore(all []client.NodeDisk, spec appspec.Spec) map[int]client.NodeDisk {
	if spec.Fallback.Pack == spec.Pack {
		return nil // such a release makes no checkpoint
	}
	all = slices.DeleteFunc(slices.Clone(all), func(d client.NodeDisk) bool { return !d.BeforeRelease })
	return latestCheckpoints(all, spec.Fallback.Pack)
}

// shipEarlierPack carries out a step whose disks stay, or are empty.
func shipEarlierPack(ctx context.Context, c *client.Client, i api.Instance, step Step, order func(*appspec.Spec)) (Reverted, error) {
	id, err := cid.Decode(step.Pack)
	if err != nil {
		return Reverted{}, fmt.Errorf("pack %s: %w", step.Pack, err)
	}
	r := ship.Request{Intent: ship.ForRollback(order), Pack: id, Instance: i.ID, NewDisk: step.Disks == DisksEmpty, KeepDisk: step.Disks == DisksStay}
	var shipped ship.Result
	err = c.WithStore(ctx, func(s *store.Store) (err error) {
		if root := c.FindRoot(ctx, s, step.Pack); root != nil {
			r.Replicas = checkpoints.ReplicasWithEarlierPack(ctx, c, s, i, root)
		}
		shipped, err = ship.Run(ctx, c, r)
		return err
	})
	if shipped.ID == "" {
		return Reverted{}, err
	}
	return Reverted{Pack: shipped.Plan.Pack.String()}, err
}

// checkDiskUsable refuses a rollback if the release's latest disk is not on the node that runs the
// instance. Otherwise an older disk of that release could be restored unnoticed. With several
// replicas, one usable disk is enough.
func checkDiskUsable(ctx context.Context, c *client.Client, i api.Instance, latest client.NodeDisk, all []client.NodeDisk) error {
	var older *client.NodeDisk
	for _, d := range all {
		if d.Name == latest.Name && d.State == api.DiskAside && d.IsUsable(i) && (older == nil || appinfo.CompareTimes(d.Since, older.Since) > 0) {
			older = &d
		}
	}
	if latest.IsUsable(i) || older != nil && i.Desired.Replicas > 1 {
		return nil
	}
	err := usererr.Errorf(api.ExitFailed, "the disk of that release is on %s, but %s runs on another node now", c.NodeName(ctx, latest.Node), i.Name)
	if i.HasCopies() {
		hosting.HintMoveBack(ctx, c, err, i, latest.Slot, latest.Node, hosting.ThenRunAgain)
	}
	if older != nil {
		err.Hint("the current node has an older disk, set aside at %s: {form disk restore %s %s}", older.Since.Local().Format(time.DateTime), i.Name, latest.Name)
	}
	return err.Hint("or return to the pack with an empty disk; the current disk is kept for a week: {form update %s %s --new-disk}", i.Name, latest.Pack)
}

// latestCheckpoints returns, by slot, the latest checkpoint that was made while pack ran. It omits those of
// a restore and of a returning holder, whose data the replica has not gone on with.
func latestCheckpoints(all []client.NodeDisk, pack string) map[int]client.NodeDisk {
	out := map[int]client.NodeDisk{}
	for _, d := range all {
		if strings.HasPrefix(d.Name, checkpoints.TakeoverPrefix) || checkpoints.ReplacedName.MatchString(d.Name) {
			continue
		}
		last, found := out[d.Slot]
		if d.State == api.DiskCheckpoint && d.Pack == pack && pack != "" && (!found || appinfo.CompareTimes(d.Since, last.Since) > 0) {
			out[d.Slot] = d
		}
	}
	return out
}
