// Package commit turns the files that were changed in a guest into a new release.
//
// The replicas keep their disks, as at any release. [Preview] ships nothing. [Run] fails if another release has
// replaced the one that it builds on.
package commit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/tasks"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// Request names the replica whose changes become a pack.
type Request struct {
	Instance api.Instance
	Replica  client.Ref // as Find returns it; it must name a slot if there are several replicas
	Message  string
	// Include lists files and folders that go into the pack even if they look like credentials.
	Include []string
	Reveal  bool // commit a confidential guest, although hosts can read the pack
	NoPause bool // the app keeps running while the changes are read
	// KeepDisk lets the data of other replicas hide committed files. Otherwise such a conflict fails the commit.
	KeepDisk bool
	// ReadyWithin undoes the commit if a replica runs for so long without becoming ready. 0 means
	// three times the last start-up time, and at least two minutes.
	ReadyWithin time.Duration
}

// Check finds the mistakes that need no swarm. Run calls it too.
func (r Request) Check() error {
	if r.ReadyWithin < 0 {
		return usererr.Errorf(api.ExitUsage, "--ready-within %s is negative", r.ReadyWithin).Hint("for example: --ready-within 5m")
	}
	for _, p := range r.Include {
		if !path.IsAbs(p) {
			return usererr.Errorf(api.ExitUsage, "--include %q is not an absolute path", p).Hint("for example: --include /usr/lib/node_modules")
		}
	}
	return nil
}

// Changes are the differences between a replica's files and its pack.
type Changes struct {
	List           []ChangedFile
	Files, Deleted int
	Bytes          int64
	Warnings       []string
	Private        []string // the paths that become secrets; Files and Bytes do not count them
}

// ChangedFile is one entry of Changes.
type ChangedFile struct {
	Path    string `json:"path"`
	Bytes   int64  `json:"bytes"`
	Deleted bool   `json:"deleted"`
	Secret  bool   `json:"secret"` // it stays out of the pack
}

// Report emits the warnings and the totals.
func (f Changes) Report(ctx context.Context) {
	for _, w := range f.Warnings {
		progress.Warn(ctx, client.KindCommit, "%s", w)
	}
	if len(f.Private) > 0 {
		progress.Warn(ctx, client.KindCommit, "kept out of the pack, because they look like credentials: %s; the replicas get them at the same paths, as secrets",
			appinfo.ListPaths(f.Private))
	}
	progress.Note(ctx, client.KindCommit, "changed: %s, %s; deleted: %d", phrase.Count(f.Files, "file"), phrase.Bytes(uint64(f.Bytes)), f.Deleted)
}

// Run makes a pack from the changes in a replica, and updates the replicas one at a time. If the
// pack does not run, the instance returns to its earlier pack. Once the pack is made, Run returns
// its CID also with an error.
func Run(ctx context.Context, c *client.Client, r Request) (id cid.Cid, err error) {
	i, h := r.Instance, r.Replica
	if err := checkCommit(ctx, c, r); err != nil {
		return cid.Undef, err
	}
	if err := refuseRevealing(c, r); err != nil {
		return cid.Undef, err
	}
	if err = edit.CheckNext(ctx, c, i, edit.OnServing); err != nil {
		return cid.Undef, err
	}
	i.Pack = appinfo.ServingPack(i)
	r.Instance = i
	parent, err := findParent(ctx, c, i, h)
	if err != nil {
		return cid.Undef, err
	}
	var root *rootnode.Root
	err = c.WithStore(ctx, func(s *store.Store) (err error) {
		if id, err = commitChanges(ctx, c, s, r, parent); err == nil {
			if root, err = s.Pack(ctx, id); err == nil {
				err = noteOwnLayer(ctx, c, s, r, root)
			}
		}
		if ctx.Err() != nil {
			return cmp.Or(err, ctx.Err())
		}
		return errors.Join(checkNotReplaced(ctx, c, i, h, parent, err == nil), err)
	})
	if err != nil {
		return cid.Undef, err
	}
	return id, rollOut(ctx, c, r, parent, id, root.Run.IsEphemeral())
}

// Preview lists the files that Run would include, and refuses what Run refuses. It does not pause the app. If only
// Request.Reveal or KeepDisk is missing, it returns the files with the refusal.
func Preview(ctx context.Context, c *client.Client, r Request) (found Changes, err error) {
	if err := checkCommit(ctx, c, r); err != nil {
		return found, err
	}
	if err := edit.CheckNext(ctx, c, r.Instance, edit.OnServing); err != nil {
		return found, err
	}
	filter, err := newCommitFilter(c, r)
	if err != nil {
		return found, err
	}
	var root *rootnode.Root
	var files build.ChangedFiles
	list := []ChangedFile{}
	err = c.WithStore(ctx, func(s *store.Store) error {
		parent, err := findParent(ctx, c, r.Instance, r.Replica)
		if err == nil {
			root, err = c.ReadPackRoot(ctx, s, parent)
		}
		if err != nil || root == nil {
			return cmp.Or(err, fmt.Errorf("the pack of %s is a base", r.Instance.Name))
		}
		if err := checkLayerLimit(r.Instance, root); err != nil {
			return err
		}
		look := filter.changes(root)
		look.OnFile = func(name string, size int64, deleted bool) {
			list = append(list, ChangedFile{Path: name, Bytes: size, Deleted: deleted})
		}
		if look.Committed, err = listCommittedLayers(ctx, c, s, parent, root); err != nil {
			return err
		}
		return readChanges(ctx, c, r.Instance, r.Replica, false, func(changes io.Reader) (err error) {
			files, err = look.Summarize(changes)
			return err
		})
	})
	if err == nil {
		settings := root.Run.Settings
		_, err = filter.finish(&settings)
	}
	if err != nil {
		return found, explainPrivateError(err, r.Replica)
	}
	found = filter.summarize(files)
	found.List = append(list, filter.kept...)
	return found, cmp.Or(refuseRevealing(c, r), refuseConflicts(ctx, c, r, root, files))
}

// findParent returns the pack that a commit builds on.
func findParent(ctx context.Context, c *client.Client, i api.Instance, h client.Ref) (string, error) {
	parent, err := replicaPack(ctx, c, i, h)
	if err != nil {
		return "", err
	}
	return parent, c.RequireGrantedPack(ctx, i.ID, parent)
}

func checkLayerLimit(i api.Instance, root *rootnode.Root) error {
	const baseLayers = 2 // the modules and the root file system
	if len(root.Layers) < guestwire.MaxLowers-baseLayers {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "the pack of %s has %d layers, which is the limit", i.Name, len(root.Layers)).
		Hint("add the changes to its Formfile and ship that instead")
}

// rollOut replaces the instance's pack, parent, with id. If id fails to run, it restores parent.
func rollOut(ctx context.Context, c *client.Client, asked Request, parent string, id cid.Cid, isEphemeral bool) error {
	i := asked.Instance
	r := ship.Request{Intent: ship.ForCommit(parent), Pack: id, Instance: i.ID, ReadyWithin: cmp.Or(asked.ReadyWithin, appinfo.ReadyLimit(i))}
	r.KeepDisk = asked.KeepDisk && !isEphemeral // a guest would empty such a disk in place
	done, err := ship.Run(ctx, c, r)
	if err == nil {
		err = await.Ready(ctx, c, i.ID, await.Release{Pack: done.Plan.Pack.String(), AtLeast: appinfo.CountHeldSlots(i), Within: r.ReadyWithin})
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, await.ErrOvertaken):
		return usererr.Errorf(api.ExitFailed, "another commit or release changed %s in the meantime; this commit is kept, but does not run", i.Name).
			Hint("to see both: {form pack history %s}", i.Name).
			Hint("to run this commit instead, without the other's changes: {form update %s %s}", i.Name, id)
	case !errors.As(err, new(await.ReleaseFailure)): // a lost connection does not mean that the pack is bad
		if done.ID != "" {
			progress.Note(ctx, client.KindCommit, "the rollout continues without form: {form status %s}", i.Name)
		} else {
			progress.Note(ctx, client.KindCommit, "the commit is kept; to run it: {form update %s %s}", i.Name, id)
		}
		return err
	}
	edited := appspec.Incarnation(&done.Plan.Before, parent)
	if isEphemeral { // the release has set that disk aside
		if left := checkEditsAtHand(ctx, c, i, edited); left != nil {
			return errors.Join(left, err)
		}
	}
	progress.Warn(ctx, client.KindCommit, "the new pack does not run, so %s returns to its previous pack: %v", i.Name, err)
	// The edited replica has its edits, and may never become ready, so do not wait.
	r.Intent, r.Pack, r.KeepDisk = ship.ForFailedCommit(id.String(), edited), cid.MustParse(parent), !isEphemeral
	_, back := ship.Run(ctx, c, r)
	if back == nil {
		back = await.WarnShortage(ctx, c, i.ID)
	}
	return errors.Join(usererr.Errorf(api.ExitFailed, "%s was not changed, because the committed pack does not run", i.Name).
		Hint("the edited replica keeps your edits; fix them and commit again").
		Hint("or start without the edits and all other files outside volumes (the disks are kept for a week): {form update %s %s --new-disk}", i.Name, parent).
		Hint("the pack is kept: {form pack inspect %s}", id), back)
}

// replicaPack returns the pack that a replica's changes apply to. During a release, it differs from
// the instance's pack.
func replicaPack(ctx context.Context, c *client.Client, i api.Instance, h client.Ref) (pack string, err error) {
	err = c.TryReplicas(ctx, i, h, func(r api.Replica) error {
		pack = cmp.Or(r.Pack, i.Pack)
		disks, err := c.DisksOn(ctx, r.Node, i.ID)
		if err != nil {
			return err
		}
		for _, d := range disks {
			if d.State == api.DiskInUse && d.Slot == r.Slot {
				pack = cmp.Or(d.Pack, pack)
			}
		}
		return nil
	})
	return pack, err
}

// checkNotReplaced fails if a release replaced the replica while its changes were being read. If
// the read failed, a change of the instance's pack counts as its cause.
func checkNotReplaced(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, parent string, read bool) error {
	now, err := c.API().Instance(ctx, i.ID)
	pack := appinfo.ServingPack(now)
	if err == nil && read {
		pack, err = replicaPack(ctx, c, i, h)
	}
	if err != nil || pack == parent {
		return err
	}
	return usererr.Errorf(api.ExitFailed, "another commit or release is replacing %s; nothing was committed", h.Text).
		Hint("when that has finished, commit again: {form commit %s}", h.Text).
		Hint("if that release has replaced the disk, first get it back: {form disk restore %s}", i.Name)
}

func commitChanges(ctx context.Context, c *client.Client, s *store.Store, opts Request, onto string) (id cid.Cid, err error) {
	i, h := opts.Instance, opts.Replica
	filter, err := newCommitFilter(c, opts)
	if err != nil {
		return cid.Undef, err
	}
	parent, err := cid.Decode(onto)
	if err != nil {
		return cid.Undef, fmt.Errorf("pack of %s: %w", i.Name, err)
	}
	root, err := packs.Ensure(ctx, c, s, parent)
	if err != nil {
		return cid.Undef, err
	}
	if err := checkLayerLimit(i, root); err != nil {
		return cid.Undef, err
	}
	site := packer.Site{Platform: cmp.Or(root.Arch, packer.DefaultArch), Instance: i.Name, Confidential: root.Run.Confidential != ""}
	p, done, err := tasks.NewPacker(c, s).At(ctx, site)
	if err != nil {
		return cid.Undef, err
	}
	defer done()
	o := build.CommitOptions{Parent: parent, Root: *root, Message: opts.Message, Store: s, Key: filter.key, CacheDir: p.CacheDir, Changes: filter.changes(root)}
	if o.Changes.Committed, err = listCommittedLayers(ctx, c, s, onto, root); err != nil {
		return cid.Undef, err
	}
	if o.Squash, err = p.LayerWriter(); err != nil {
		return cid.Undef, err
	}
	o.Finish = func(next *rootnode.RunConfig) (bool, error) {
		changed, err := filter.finish(&next.Settings)
		if err != nil {
			return false, err
		}
		return changed, nil
	}
	task := progress.Start(ctx, client.KindCommit, "reading the changes in "+i.Name)
	defer task.Done()
	var files build.ChangedFiles
	err = readChanges(ctx, c, i, h, !opts.NoPause, func(changes io.Reader) (err error) {
		id, files, err = build.Commit(ctx, o, changes)
		return err
	})
	task.Done()
	switch {
	case errors.Is(err, build.ErrNoChanges):
		for _, w := range filter.summarize(files).Warnings {
			progress.Warn(ctx, client.KindCommit, "%s", w)
		}
		return cid.Undef, usererr.Errorf(api.ExitFailed, "nothing has changed in %s since its pack was made", i.Name)
	case err != nil:
		return cid.Undef, explainPrivateError(err, h)
	}
	if err := refuseConflicts(ctx, c, opts, root, files); err != nil {
		return cid.Undef, err
	}
	if err := storePrivateFiles(ctx, c, i, filter.secrets, root.Run.PrivateFiles); err != nil {
		return cid.Undef, err
	}
	filter.summarize(files).Report(ctx)
	return id, nil
}

// readChanges calls use with a tar stream of a replica's changes. If pause is true, the app is
// paused.
func readChanges(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, pause bool, use func(io.Reader) error) error {
	req := guestwire.ExecRequest{Argv: guestwire.ReadChangesCommand(pause)}
	if pause && appinfo.CountReadySlots(i, i.Pack) > 1 { // with one replica, clients are better off waiting
		req.Env = []string{guestwire.WithdrawEnv}
	}
	err := guests.Read(ctx, c, i, h, req, use)
	if errors.Is(err, guests.ErrPauseExpired) {
		return usererr.Errorf(api.ExitFailed, "cannot read the changes in %s: %w", i.Name, err).
			Hint("to list the changes: {form commit %s --dry-run}", h.Text).
			Hint("or stop its databases by hand, then commit without a pause: {form commit %s --no-pause}", h.Text)
	}
	return err
}

// checkCommit refuses a replica that cannot be committed.
func checkCommit(ctx context.Context, c *client.Client, r Request) error {
	if err := r.Check(); err != nil {
		return err
	}
	if err := errors.Join(c.RequireOwner(r.Instance), refuseSharedCommit(r.Instance), client.RequireOneReplica(r.Instance, r.Replica, "commit")); err != nil {
		return err
	}
	spec, err := c.VerifiedSpec(ctx, r.Instance.ID)
	if world.IsSandbox(spec.Labels, spec.Env) {
		return usererr.Errorf(api.ExitUsage, "%s is a sandbox, and a commit would replace the disk that its program uses; nothing was committed", spec.Name).
			Hint("to make a template of it: {form clone %s template}, then {form commit template}", spec.Name)
	} else if err != nil || !spec.IsConfidential() {
		return err
	}
	return c.RefuseLocked(ctx, spec.ID)
}

// refuseRevealing refuses to put the files of a confidential guest into a pack, unless the caller insists. It follows
// checkCommit, which verifies the spec.
func refuseRevealing(c *client.Client, r Request) error {
	spec := c.KnownSpec(r.Instance.ID)
	if !spec.IsConfidential() || r.Reveal {
		return nil
	}
	return usererr.Errorf(api.ExitNotAllowed,
		"%s is confidential, and a commit would put its changed files into a pack, which its hosts can read; nothing was committed", spec.Name).
		Hint("to list those files: {form commit %s --dry-run}", spec.Name).Hint("if they may be read, add --reveal")
}

// refuseSharedCommit fails for a VM with services, whose changes belong to several images.
func refuseSharedCommit(i api.Instance) error {
	if len(appinfo.ServicesOf(i)) == 0 {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s shares its VM with other services, so its changes cannot become a pack", i.Name).
		Hint("add the changes to its Dockerfile, and run {form up}")
}
