package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
)

// packToShip returns the pack that arg names. It builds a folder and imports an image. The draft of
// an existing pack has no root yet, because the pack may have to come from the swarm.
func (a *app) packToShip(ctx context.Context, s *store.Store, arg string, o shipOptions) (d packDraft, err error) {
	exists := true
	if _, notCID := cid.Decode(arg); notCID != nil {
		if exists, err = namesLocalPack(ctx, s, arg); err != nil {
			return d, err
		}
	}
	if !exists {
		in, err := readContext(arg, o.buildOptions)
		if err != nil {
			return d, err
		}
		in.name, in.ships = o.name, true
		return a.draftPack(ctx, s, in)
	}
	if err := o.refuseUnused(arg, false, false); err != nil {
		return d, err
	}
	if _, err := readPullPolicy(o.pull, image.PullNever); err != nil {
		return d, err
	}
	if looksLikeImage(arg) {
		a.p.Note("%s is the name of a local pack; for the registry's image, write %s:latest", arg, arg)
	}
	d.id, err = resolvePack(ctx, s, arg)
	return d, err
}

// completePack makes a draft complete in s, and applies the flags of this and earlier ships. An
// existing pack without flags is shipped unchanged, which a rollback relies on.
func (a *app) completePack(ctx context.Context, c *swarm.Conn, s *store.Store, d packDraft, o shipOptions) (cid.Cid, error) {
	if d.root == nil {
		here, err := s.Complete(ctx, d.id)
		if errors.Is(err, store.ErrNotFound) || err == nil && !here {
			err = a.fetchPack(ctx, c, s, d.id)
		}
		if err != nil || o.overrides.isEmpty() {
			return d.id, err
		}
		if d.root, err = s.Pack(ctx, d.id); err != nil {
			return cid.Undef, fmt.Errorf("pack %s: %w", d.id, err)
		}
	}
	own, err := recordedOverrides(d.root.Run)
	if err != nil {
		return cid.Undef, err
	}
	earlier, err := a.earlierOverrides(ctx, c, s, d.root, o)
	if err != nil {
		return cid.Undef, err
	}
	earlier = earlier.except(own)
	if kept := earlier.except(o.overrides); !kept.isEmpty() {
		a.p.Note("%s keeps the flags of earlier ships: %s\nhint: --reset drops them", o.instanceNameFor(d.root), kept)
	}
	return a.finishPack(ctx, s, d, o.name, earlier.mergedWith(o.overrides))
}

// earlierOverrides returns the flags that the instance's current pack was made with.
func (a *app) earlierOverrides(ctx context.Context, c *swarm.Conn, s *store.Store, next *store.Root, o shipOptions) (overrides, error) {
	if o.reset {
		return nil, nil
	}
	au, err := a.loadAuthor(ctx, c)
	if err != nil {
		return nil, err
	}
	inst, err := findUpdateTarget(au.Instances(), o.id, o.instanceNameFor(next))
	if err != nil || inst == "" {
		return nil, err
	}
	spec, _ := findSpec(au, inst)
	if present := a.findRoot(ctx, c, s, spec.Pack); present != nil {
		return recordedOverrides(present.Run)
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
	if flags := packLabel(present.Run, flagsLabel); flags != "" && packLabel(next.Run, flagsLabel) == "" {
		a.p.Warn("%s ran with flags that this pack does not have\nhint: to set them again: form manage update %s %s", name, name, flags)
		return
	}
	if next.Run.MemoryBytes < present.Run.MemoryBytes && next.Run.Image != "" && o.overrides.index("memory") < 0 {
		a.p.Warn("the memory of %s shrinks to %s\nhint: to keep it: form manage update %s --memory %s", name, phrase.Bytes(next.Run.MemoryBytes), name, formfileSize(present.Run.MemoryBytes))
	}
	if next.Run.VCPU < present.Run.VCPU && next.Run.Image != "" && o.overrides.index("cpus") < 0 {
		a.p.Warn("%s shrinks to %s\nhint: to keep the current number: form manage update %s --cpus %d", name, phrase.Count(next.Run.VCPU, "virtual CPU"), name, present.Run.VCPU)
	}
}
