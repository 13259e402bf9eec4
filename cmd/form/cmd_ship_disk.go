package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"reflect"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/store"
)

// diskChoice is the disk that an instance's replicas use after a ship.
type diskChoice struct {
	pack       cid.Cid // the current pack, if the new one differs only in its compression
	name       string  // of the disk
	note       string  // printed before anything is signed; may be ""
	mixesFiles bool    // a disk with data is kept under different files; see warnMixed
}

// apply sets the disk in a spec, unless the spec already resolves to that disk: any change reboots
// the replicas.
func (d diskChoice) apply(s *crdt.Spec) {
	if plan.Incarnation(s, s.Pack) != d.name {
		s.NameDisk(d.name)
	}
}

func newDiskName() string { return strings.ToLower(rand.Text()[:10]) }

// chooseDisk compares the new pack with the running one. If the files are the same, the replicas
// keep their disks; otherwise they get empty ones. --keep-disk and --new-disk override this.
func (a *app) chooseDisk(ctx context.Context, c *client.Client, s *store.Store, id cid.Cid, root *store.Root, o shipOptions) (diskChoice, error) {
	choice := diskChoice{pack: id, name: newDiskName()}
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return choice, err
	}
	inst, err := findUpdateTarget(au.Instances(), o.id, o.instanceNameFor(root))
	if err != nil || inst == "" {
		return choice, err
	}
	old, _ := client.FindSpec(au, inst)
	present := plan.Incarnation(&old, old.Pack)
	files := sameFiles
	if old.Pack != id.String() {
		before := c.FindRoot(ctx, s, old.Pack)
		if files, err = a.compareRoots(ctx, c, s, old.Pack, before, id, root); err != nil {
			return choice, err
		}
		if before != nil {
			a.warnLostSettings(old.Name, before, root, o)
		}
	}
	keep := !o.newDisk && (o.keepDisk || files != otherFiles)
	if files == samePack {
		choice.pack = cid.MustParse(old.Pack)
	}
	if keep && old.DiskBytes <= root.Run.HostDisk() && (old.Pack == id.String() || files == samePack) {
		choice.name = present
		return choice, nil
	}
	i, err := c.API().Instance(ctx, inst)
	if err != nil {
		return choice, err
	}
	disks, err := c.SurveyDisks(ctx, i, false, client.SurveyTimeout)
	if err != nil {
		return choice, err
	}
	if !disks.HasData() {
		return choice, nil // no data to keep
	}
	if choice.pack.String() != old.Pack {
		a.warnOldNodes(disks)
	}
	if !keep {
		choice.note = replacedDiskNote(old.Name, !o.newDisk, old.Pack != choice.pack.String())
		if old.Labels[plan.VolumesLabel] == plan.VolumesKept {
			choice.note = fmt.Sprintf("%s keeps its volumes; files that it wrote elsewhere stay on its old disk, which is set aside for seven days\nhint: to list such disks: form manage disk ls %[1]s", old.Name)
			if old.Pack != choice.pack.String() {
				choice.note += "\nhint: to undo this release: form manage rollback " + old.Name
			}
		}
		return choice, nil
	}
	choice.name, choice.mixesFiles = present, files == otherFiles || files == unknownFiles
	if files == unknownFiles && !o.keepDisk {
		choice.note = fmt.Sprintf("the current pack of %s cannot be found, so the files cannot be compared and the disk is kept; use --new-disk for an empty one", old.Name)
	}
	return choice, refuseSmallerDisk(old, root.Run.DiskBytes, disks)
}

func (a *app) warnOldNodes(s client.DiskSurvey) {
	for _, n := range s.Outdated {
		a.p.Warn("node %s runs an older version of formd, which deletes a replica's data with each new pack or disk\nhint: upgrade formd on that node first", a.nodeName(n))
	}
}

// noteRecreated explains how to restore the disks that an update without a pack replaces.
func (a *app) noteRecreated(ctx context.Context, c *client.Client, i api.Instance) error {
	disks, err := c.SurveyDisks(ctx, i, false, client.BriefSurveyTimeout)
	if err != nil {
		return err
	}
	a.warnOldNodes(disks)
	if disks.HasData() && len(disks.Outdated) == 0 {
		a.p.Note("%s", replacedDiskNote(i.Name, false, false))
	}
	return nil
}

// replacedDiskNote announces that a disk is replaced. files means that the cause is a pack with
// different files, and otherPack that the pack changes too.
func replacedDiskNote(name string, files, otherPack bool) string {
	what, back, keep := "the disk of "+name+" is", "get it back", ""
	if files {
		what, keep = name+" has different files, so its disk is", "; to keep it next time: --keep-disk"
	}
	if otherPack {
		back = "undo this release and get the old disk back"
	}
	return fmt.Sprintf("%s replaced by an empty one; to %s: form manage disk restore %s%s", what, back, name, keep)
}

// refuseSmallerDisk fails if a disk that is kept would have to shrink.
func refuseSmallerDisk(old crdt.Spec, want uint64, disks client.DiskSurvey) error {
	size, used := disks.LargestDisk()
	size = max(size, old.DiskBytes-min(old.DiskBytes, disks.LargestVolumeDisk()))
	if want >= size {
		return nil
	}
	inUse := ""
	if used > 0 {
		inUse = fmt.Sprintf(", %s of it in use", phrase.Bytes(used))
	}
	return usererr.Errorf(api.ExitUsage, "the disk of %s has %s%s, and cannot shrink to %s", old.Name, phrase.Bytes(size), inUse, phrase.Bytes(want)).
		Hint("keep its size in the Formfile: DISK %s", formfileSize(size)).
		Hint("or with a flag: --disk %s", formfileSize(size)).
		Hint("or start with an empty disk, and keep the current one for a week: --new-disk")
}

func formfileSize(n uint64) string {
	if n%(1<<30) == 0 {
		return fmt.Sprintf("%dG", n>>30)
	}
	return fmt.Sprintf("%dM", (n+1<<20-1)>>20)
}

// Results of comparing the files of two packs.
const (
	otherFiles = iota
	unknownFiles
	sameFiles
	samePack // everything is the same, except perhaps compression and author
)

// comparePacks compares an instance's current or earlier pack with its next one.
func (a *app) comparePacks(ctx context.Context, c *client.Client, s *store.Store, present string, next cid.Cid, root *store.Root) (int, error) {
	return a.compareRoots(ctx, c, s, present, c.FindRoot(ctx, s, present), next, root)
}

// compareRoots is comparePacks for a caller that has the current pack's root, or nil if unknown.
func (a *app) compareRoots(ctx context.Context, c *client.Client, s *store.Store, present string, old *store.Root, next cid.Cid, root *store.Root) (int, error) {
	id, err := cid.Decode(present)
	if err != nil || old == nil {
		return unknownFiles, ctx.Err()
	}
	isImage := root.Run.Image != ""
	if !store.SameFiles(old.Layers, root.Layers) || isImage != (old.Run.Image != "") {
		return otherFiles, nil
	}
	if isImage && old.Base != root.Base {
		return sameFiles, nil // the base provides only the kernel and tools
	}
	if old.Base != root.Base {
		_, base, err := c.ReadRoot(ctx, s, root.Base, next)
		if err != nil {
			return otherFiles, fmt.Errorf("base %s: %w", root.Base, err)
		}
		if base == nil {
			return otherFiles, fmt.Errorf("base %s is a pack", root.Base)
		}
		_, oldBase, err := c.ReadRoot(ctx, s, old.Base, id)
		if err != nil || oldBase == nil {
			return unknownFiles, ctx.Err()
		}
		if !base.SameFiles(oldBase) {
			return otherFiles, nil
		}
	}
	x, y := *old, *root
	for _, r := range []*store.Root{&x, &y} {
		r.Base, r.Layers, r.Author = cid.Undef, nil, nil
	}
	if !reflect.DeepEqual(x, y) {
		return sameFiles, nil
	}
	// If no node has the current pack any more, the equivalent new pack should replace it.
	holders, err := c.API().Holders(ctx, present)
	if err != nil {
		return sameFiles, err
	}
	if len(holders.Nodes) == 0 {
		return sameFiles, nil
	}
	return samePack, nil
}

// noteReplicas warns a user who chose no number of replicas that they do not share data.
func (a *app) noteReplicas(asked bool, n int) {
	if !asked && n > 1 {
		a.p.Note("%d replicas, each with its own disk; for an app that stores data, set REPLICAS 1", n)
	}
}
