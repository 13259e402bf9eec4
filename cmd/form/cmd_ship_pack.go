package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/packer"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/store"
)

func (a *app) packToShip(ctx context.Context, s *store.Store, arg string, o shipOptions) (packer.Draft, error) {
	r, err := a.completeRequest(o.build, arg)
	if err != nil {
		return packer.Draft{}, err
	}
	r.Name = o.name
	return a.packer(s).Draft(ctx, r)
}

// completePack makes a draft complete in s, and applies the flags of this and earlier ships. An
// existing pack without flags is shipped unchanged, which a rollback relies on.
func (a *app) completePack(ctx context.Context, c *client.Client, s *store.Store, d packer.Draft, o shipOptions) (cid.Cid, error) {
	if d.Root == nil {
		here, err := s.Complete(ctx, d.ID)
		if errors.Is(err, store.ErrNotFound) || err == nil && !here {
			err = c.FetchPack(ctx, s, d.ID)
		}
		if err != nil || len(o.build.Overrides) == 0 {
			return d.ID, err
		}
		if d.Root, err = s.Pack(ctx, d.ID); err != nil {
			return cid.Undef, fmt.Errorf("pack %s: %w", d.ID, err)
		}
	}
	own, err := packer.RecordedOverrides(d.Root.Run)
	if err != nil {
		return cid.Undef, err
	}
	earlier, err := a.earlierOverrides(ctx, c, s, d.Root, o)
	if err != nil {
		return cid.Undef, err
	}
	earlier = earlier.Except(own)
	if kept := earlier.Except(o.build.Overrides); len(kept) > 0 {
		a.p.Note("%s keeps the flags of earlier ships: %s\nhint: --reset drops them", o.instanceNameFor(d.Root), kept)
	}
	return a.packer(s).Finish(ctx, d, o.name, earlier.MergedWith(o.build.Overrides))
}

// earlierOverrides returns the flags that the instance's current pack was made with.
func (a *app) earlierOverrides(ctx context.Context, c *client.Client, s *store.Store, next *store.Root, o shipOptions) (packer.Overrides, error) {
	if o.reset {
		return nil, nil
	}
	au, err := c.LoadAuthor(ctx)
	if err != nil {
		return nil, err
	}
	inst, err := findUpdateTarget(au.Instances(), o.id, o.instanceNameFor(next))
	if err != nil || inst == "" {
		return nil, err
	}
	spec, _ := client.FindSpec(au, inst)
	if present := c.FindRoot(ctx, s, spec.Pack); present != nil {
		return packer.RecordedOverrides(present.Run)
	}
	if ctx.Err() != nil || next.Run.Image == "" {
		return nil, ctx.Err()
	}
	if spec.Labels[plan.VolumesLabel] == plan.VolumesKept {
		return nil, usererr.Errorf(api.ExitFailed, "%s has volumes, but the pack that declares them cannot be found", spec.Name).
			Hint("try again when its node answers, or repeat its --volume and other flags and add --reset")
	}
	a.p.Warn("the current pack of %s cannot be found, so flags of earlier ships, such as --memory, are lost", spec.Name)
	return nil, nil
}

// warnLostSettings warns about settings that the next pack drops although the user did not ask for
// it.
func (a *app) warnLostSettings(name string, present, next *store.Root, o shipOptions) {
	if left := missingFrom(pathsOf(present.Run.Volumes), pathsOf(next.Run.Volumes)); len(left) > 0 {
		a.p.Warn("%s no longer has VOLUME %s; the data stays on its node, but the app cannot see it\nhint: to get it back, name the folder again in the Formfile or with --volume", name, strings.Join(left, ", "))
	}
	if o.reset {
		return
	}
	if flags := packer.Label(present.Run, packer.FlagsLabel); flags != "" && packer.Label(next.Run, packer.FlagsLabel) == "" {
		a.p.Warn("%s ran with flags that this pack does not have\nhint: to set them again: form manage update %s %s", name, name, flags)
		return
	}
	if next.Run.MemoryBytes < present.Run.MemoryBytes && next.Run.Image != "" && !o.build.Overrides.Has("memory") {
		a.p.Warn("the memory of %s shrinks to %s\nhint: to keep it: form manage update %s --memory %s", name, phrase.Bytes(next.Run.MemoryBytes), name, formfileSize(present.Run.MemoryBytes))
	}
	if next.Run.VCPU < present.Run.VCPU && next.Run.Image != "" && !o.build.Overrides.Has("cpus") {
		a.p.Warn("%s shrinks to %s\nhint: to keep the current number: form manage update %s --cpus %d", name, phrase.Count(next.Run.VCPU, "virtual CPU"), name, present.Run.VCPU)
	}
}
