package ship

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// checkLeftVolumes refuses a release that lacks a volume of the present one, unless the owner has given that volume up:
// in a Formfile or a Dockerfile, by a flag, or by a rollback. form up compares the volumes of its own packs.
func (pl *planner) checkLeftVolumes(ctx context.Context) error {
	p := pl.plan
	inUse := pl.serving.ReplacedBy(p.Before, p.Pack.String())
	if p.IsNew() || inUse.Pack == p.Pack.String() || p.Root.Run.Project != "" {
		return nil
	}
	present := pl.c.FindRoot(ctx, pl.store, inUse.Pack)
	if present == nil {
		return ctx.Err()
	}
	left := lists.Filter(present.Run.Volumes, func(v storerun.Volume) bool { return !slices.Contains(PathsOf(p.Root.Run.Volumes), v.Path) })
	if len(left) == 0 {
		return nil
	}
	accidents, err := pl.findAccidents(ctx, present, left)
	if err != nil {
		return err
	}
	if len(accidents) > 0 {
		return pl.refuseLeftVolumes(present, accidents)
	}
	progress.Note(ctx, client.KindSettings, "%s no longer has VOLUME %s; the data stays on its node, and returns when that folder is a volume again",
		pl.name, strings.Join(PathsOf(left), ", "))
	return nil
}

// findAccidents returns those of the left volumes that the owner has not given up.
func (pl *planner) findAccidents(ctx context.Context, present *rootnode.Root, left []storerun.Volume) (accidents []storerun.Volume, err error) {
	r, next := pl.request, pl.plan.Root
	if r.continuesHistory() {
		return nil, nil
	}
	flags, err := packer.RecordedOverrides(present.Run)
	if err != nil && !r.Reset {
		return nil, err
	}
	var inFileOrImage []storerun.Volume
	for _, v := range left {
		switch {
		case r.Overrides.DropsVolume(v.Path) || flags.AddsVolume(v.Path) && r.Reset:
		case flags.AddsVolume(v.Path) || present.Run.Project != "" || !packer.HasOwnersFile(next):
			accidents = append(accidents, v)
		default:
			inFileOrImage = append(inFileOrImage, v)
		}
	}
	if len(inFileOrImage) == 0 || present.Run.Image == next.Run.Image {
		return accidents, nil
	}
	// The owner's file builds on another image now, so the earlier image tells whose volumes these were.
	inherited, err := packs.NewPacker(pl.c, pl.store).ListBaseVolumes(ctx, present.Run.Image)
	if err != nil {
		progress.Note(ctx, client.KindSettings, "the earlier image of %s cannot be read, so its volumes count as that image's: %v", pl.name, err)
		inherited = PathsOf(inFileOrImage)
	}
	return append(accidents, lists.Filter(inFileOrImage, func(v storerun.Volume) bool { return slices.Contains(inherited, v.Path) })...), ctx.Err()
}

func (pl *planner) refuseLeftVolumes(present *rootnode.Root, left []storerun.Volume) error {
	instead := ""
	if added := appinfo.MissingFrom(PathsOf(pl.plan.Root.Run.Volumes), PathsOf(present.Run.Volumes)); len(added) > 0 {
		instead = ", and has one at " + strings.Join(added, ", ")
	}
	e := usererr.Errorf(api.ExitUsage, "%s would start without its data in %s, because the new release has no volume there%s; nothing was changed",
		pl.name, strings.Join(PathsOf(left), ", "), instead)
	var keep, drop packer.Overrides
	for _, v := range left {
		sized := v.Path + ":" + FormfileSize(v.Bytes)
		if keep.Add("volume", sized) != nil || drop.Add("volume", v.Path+":off") != nil { // a flag cannot name a path with a colon
			return e.Hint("name the folder as a VOLUME in a Formfile that starts FROM the image")
		}
	}
	if present.Run.Project != "" {
		e.Hint("to keep the data, change the service in its compose file, and run: {form up -d}")
	} else {
		e.Hint("to keep the data mounted, so that the app can find it or refuse to start, add: %s", keep)
	}
	return e.Hint("to start without that data, which stays on its node, add: %s", drop)
}
