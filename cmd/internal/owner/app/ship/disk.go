package ship

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// DiskChoice is the disk that an instance's replicas use after a ship.
type DiskChoice struct {
	pack        cid.Cid     // the current pack, if the new one differs only in its compression
	Name        string      // of the disk
	note        advice.Text // printed before anything is signed; may be nil
	replaces    bool        // a disk with data is set aside
	hasNewFiles bool        // a disk is kept under different files
	dropsEmpty  bool        // a disk is set aside that has no data so far
	// The folders that stop being volumes, and those that become volumes over a disk that is kept.
	leftVolumes, newVolumes []string
	newEphemeral            []string // the paths that become ephemeral
	// size is that of the disk and the volumes afterwards, which never shrink; 0: as the pack asks.
	size uint64
	// grownSize is the size for the spec, if the disk that is kept is larger than the pack asks; otherwise 0.
	grownSize uint64
}

// Apply sets the disk in a spec, unless the spec already resolves to that disk: any change reboots
// the replicas.
func (d DiskChoice) Apply(s *appspec.Spec) {
	if appspec.Incarnation(s, s.Pack) != d.Name {
		s.NameDisk(d.Name)
	}
	s.DiskBytes = max(s.DiskBytes, d.grownSize)
}

// NewDiskName returns a random name for a disk.
func NewDiskName() string { return strings.ToLower(rand.Text()[:10]) }

// chooseDisk lets the replicas keep their disks, unless the owner has given those up: by --new-disk, or by EPHEMERAL
// if the files differ.
func chooseDisk(
	ctx context.Context, c *client.Client, s *store.Store, old appspec.Spec, id cid.Cid, root *rootnode.Root, o Request,
) (choice DiskChoice, err error) {
	choice = DiskChoice{pack: id, Name: NewDiskName()}
	if old.ID == "" {
		return choice, nil
	}
	present := appspec.Incarnation(&old, old.Pack)
	files, oldVolumes := packs.SameFiles, root.Run.VolumeBytes()
	isLowered := false // the owner asks for a smaller disk than in the present pack
	if old.Pack != id.String() {
		before := c.FindRoot(ctx, s, old.Pack)
		if files, err = packs.CompareRoots(ctx, c, s, old.Pack, before, id, root); err != nil {
			return choice, err
		}
		if isNamed := o.Pack.Defined() || o.Draft.Root == nil; files == packs.SamePack && isNamed && !reflect.DeepEqual(before.Source, root.Source) {
			files = packs.SameFiles // the owner names this pack, which others can rebuild from another source
		}
		if changes, err := changesLock(c, old, before, root); err != nil {
			return choice, err
		} else if changes && o.KeepDisk {
			return choice, usererr.Errorf(api.ExitUsage,
				"%s cannot keep its disk between CONFIDENTIAL and CONFIDENTIAL locked, because a locked guest erases its disk at each start; nothing was changed",
				old.Name).
				Hint("omit --keep-disk; the volumes stay, and the present disk is set aside for seven days")
		} else if changes {
			o.NewDisk = true
		}
		if files == packs.SamePack {
			// The ship must be able to prove and serve the pack. Equal layers are not fetched again.
			if _, err := packs.Ensure(ctx, c, s, cid.MustParse(old.Pack)); err != nil {
				c.Logger().Debug("the present pack is replaced by its equal", "err", err)
				files = packs.SameFiles
			}
		}
		if before != nil {
			oldVolumes = before.Run.VolumeBytes()
			isLowered = root.Run.DiskBytes < before.Run.DiskBytes && !o.continuesHistory()
			warnLostSettings(ctx, old.Name, before, root, o)
			had, gets := PathsOf(before.Run.Volumes), PathsOf(root.Run.Volumes)
			if !before.Run.IsEphemeral() {
				choice.newEphemeral = appinfo.MissingFrom(root.Run.Ephemeral, before.Run.Ephemeral)
			}
			choice.leftVolumes, choice.newVolumes = appinfo.MissingFrom(had, gets), appinfo.MissingFrom(gets, had)
		}
	}
	keep := !o.NewDisk && (o.KeepDisk || files != packs.OtherFiles || !root.Run.IsEphemeral() && !client.IsLocked(root))
	choice.hasNewFiles = keep && files == packs.OtherFiles
	if !keep {
		choice.newVolumes = nil
	}
	if files == packs.SamePack {
		choice.pack = cid.MustParse(old.Pack)
	}
	if keep && old.DiskBytes <= root.Run.HostDisk() && (old.Pack == id.String() || files == packs.SamePack) {
		choice.Name = present
		return choice, nil
	}
	i, err := c.API().Instance(ctx, old.ID)
	if err != nil {
		return choice, err
	}
	disks, err := c.SurveyDisks(ctx, i, false, client.SurveyTimeout)
	if err != nil {
		return choice, err
	}
	size, used := disks.LargestDisk()
	size = max(size, old.DiskBytes-min(old.DiskBytes, max(oldVolumes, disks.LargestVolumeDisk()))) // a silent node tells no size
	shrinks := keep && size > root.Run.DiskBytes
	if shrinks && !isLowered { // as after a rollback, or an undone release with a larger disk
		shrinks, choice.grownSize = false, size+root.Run.VolumeBytes()
	}
	if volumes := root.Run.VolumeBytes(); volumes > 0 {
		choice.size = max(root.Run.HostDisk(), choice.grownSize) - volumes + max(volumes, disks.LargestVolumeDisk())
	}
	if !disks.HasData() {
		// An app may write before it is ready, and a restore may be about to fill the disk.
		if keep && (!shrinks || len(old.Restores) > 0) {
			choice.Name = present
		}
		choice.newVolumes = nil
		choice.dropsEmpty = choice.Name != present
		return choice, nil // no data to keep
	}
	isVolumes := func(d client.NodeDisk) bool { return d.State == api.DiskVolumes || d.State == api.DiskVolumesLeft }
	if len(disks.Silent)+len(disks.Idle) == 0 && !slices.ContainsFunc(disks.Disks, isVolumes) {
		choice.newVolumes = nil // its first volumes start as copies of their folders
	}
	if !keep {
		choice.replaces = true
		choice.note = replacedDiskNote(old.Name, !o.NewDisk, old.Pack != choice.pack.String())
		if old.Labels[nodelabel.Volumes] == nodelabel.VolumesKept {
			choice.note = advice.Textf("%s keeps its volumes; files that it wrote elsewhere stay on its old disk, which is set aside for seven days\n"+
				"hint: to list such disks: {form disk ls %[1]s}", old.Name)
			if old.Pack != choice.pack.String() {
				choice.note = advice.Textf("%s\nhint: to undo this release: {form rollback %s}", choice.note, old.Name)
			}
		}
		return choice, nil
	}
	choice.Name = present
	if shrinks {
		return choice, shrinkError(old.Name, size, used, root.Run.DiskBytes)
	}
	return choice, nil
}

// Recreate starts an instance's replicas again with empty disks. The old disks are set aside.
func Recreate(ctx context.Context, c *client.Client, i api.Instance) error {
	disks, err := c.SurveyDisks(ctx, i, false, client.BriefSurveyTimeout)
	if err != nil {
		return err
	}
	if disks.HasData() {
		progress.Note(ctx, client.KindDisk, "%s", replacedDiskNote(i.Name, false, false))
	}
	return edit.Spec(ctx, c, i, func(s *appspec.Spec) { s.Phase, s.Recreate = appspec.PhaseRunning, s.Recreate+1 })
}

// replacedDiskNote announces that a disk is replaced. files means that the cause is a pack with
// different files, and otherPack that the pack changes too.
func replacedDiskNote(name string, files, otherPack bool) advice.Text {
	what, back := "the disk of "+name+" is", "get it back"
	if files {
		what = name + " is ephemeral and has different files, so its disk is"
	}
	if otherPack {
		back = "undo this release and get the old disk back"
	}
	return advice.Textf("%s replaced by an empty one; to %s: {form disk restore %s}", what, back, name)
}

// ErrDiskShrinks means that the owner has lowered the size of a disk that the ship would keep.
var ErrDiskShrinks = errors.New("cannot shrink")

func shrinkError(name string, size, used, want uint64) error {
	inUse := ""
	if used > 0 {
		inUse = fmt.Sprintf(", %s of it in use", phrase.Bytes(used))
	}
	return usererr.Errorf(api.ExitUsage, "the disk of %s has %s%s, and %w to %s", name, phrase.Bytes(size), inUse, ErrDiskShrinks, phrase.Bytes(want)).
		Hint("keep its size in the Formfile: DISK %s", FormfileSize(size)).
		Hint("or with a flag: --disk %s", FormfileSize(size)).
		Hint("or start with an empty disk, and keep the current one for a week: --new-disk")
}

// FormfileSize writes a size as a Formfile does.
func FormfileSize(n uint64) string {
	if n%(1<<30) == 0 {
		return fmt.Sprintf("%dG", n>>30)
	}
	return fmt.Sprintf("%dM", (n+1<<20-1)>>20)
}
