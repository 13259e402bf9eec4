package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/reconcile/plan"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
)

// packToShip is the pack that arg means. A folder is built and an image imported; the draft
// of an existing pack has no root yet, as the pack may have to come from the swarm.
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
	if readsAsImage(arg) {
		a.p.Note("%s is the name of a pack here; for the registry's image write %s:latest", arg, arg)
	}
	d.id, err = packID(ctx, s, arg)
	return d, err
}

// completePack has a draft complete in s, with the flags of this ship and of earlier ones.
// An existing pack without flags is shipped exactly as it is, which rollback relies on.
func (a *app) completePack(ctx context.Context, c *swarm.Conn, s *store.Store, d packDraft, o shipOptions) (cid.Cid, error) {
	if d.root == nil {
		here, err := s.Complete(ctx, d.id)
		if errors.Is(err, store.ErrNotFound) || err == nil && !here {
			err = a.fetch(ctx, c, s, d.id)
		}
		if err != nil || o.overrides.empty() {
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
	if kept := earlier.except(o.overrides); !kept.empty() {
		a.p.Note("%s keeps the flags of earlier ships: %s\nhint: --reset drops them", o.nameOf(d.root), kept)
	}
	return a.finishPack(ctx, s, d, o.name, earlier.with(o.overrides))
}

// earlierOverrides are the flags that the instance's present pack was made with.
func (a *app) earlierOverrides(ctx context.Context, c *swarm.Conn, s *store.Store, next *store.Root, o shipOptions) (overrides, error) {
	if o.reset {
		return nil, nil
	}
	au, err := a.author(ctx, c)
	if err != nil {
		return nil, err
	}
	all := au.Instances()
	inst, err := existing(all, o.id, o.nameOf(next))
	if err != nil || inst == "" {
		return nil, err
	}
	spec := all[slices.IndexFunc(all, func(s crdt.Spec) bool { return s.ID == inst })]
	if present := a.findRoot(ctx, c, s, spec.Pack); present != nil {
		return recordedOverrides(present.Run)
	}
	if ctx.Err() != nil || next.Run.Image == "" {
		return nil, ctx.Err()
	}
	if spec.Labels[plan.VolumesLabel] == plan.VolumesKept {
		return nil, cli.Errorf(api.ExitFailed, "%s has volumes, and the pack that names them is nowhere to be found", spec.Name).
			Hint("try again when its node answers, or repeat its --volume and other flags and add --reset")
	}
	a.p.Warn("the pack that %s runs is nowhere to be found, so flags of earlier ships, such as --memory, are not kept", spec.Name)
	return nil, nil
}

// findRoot is the root of a pack, from here or from the swarm; nil if nobody has it.
func (a *app) findRoot(ctx context.Context, c *swarm.Conn, s *store.Store, pack string) *store.Root {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil // nothing that could run
	}
	root, _, err := a.readRoot(ctx, c, s, id, id)
	if err != nil {
		a.logger().Debug("read a pack's root", "pack", pack, "err", err)
		return nil
	}
	return root
}

// warnLostSettings names what an instance loses with its next pack without being told to.
func (a *app) warnLostSettings(name string, present, next *store.Root, o shipOptions) {
	if left := without(pathsOf(present.Run.Volumes), pathsOf(next.Run.Volumes)); len(left) > 0 {
		a.p.Warn("%s has no VOLUME %s any more: what is in it stays on its node, and the program does not see it\nhint: it is back once the Formfile names the folder again, or --volume does", name, strings.Join(left, " nor "))
	}
	if o.reset {
		return
	}
	if flags := packLabel(present.Run, flagsLabel); flags != "" && packLabel(next.Run, flagsLabel) == "" {
		a.p.Warn("%s ran with flags that this pack does not have\nhint: to set them again: form manage update %s %s", name, name, flags)
		return
	}
	if next.Run.MemoryBytes < present.Run.MemoryBytes && next.Run.Image != "" && o.overrides.index("memory") < 0 {
		a.p.Warn("the memory of %s shrinks to %s\nhint: to keep it: form manage update %s --memory %s", name, cli.Bytes(next.Run.MemoryBytes), name, formfileSize(present.Run.MemoryBytes))
	}
	if next.Run.VCPU < present.Run.VCPU && next.Run.Image != "" && o.overrides.index("cpus") < 0 {
		a.p.Warn("%s goes down to %s\nhint: to keep them all: form manage update %s --cpus %d", name, count(next.Run.VCPU, "processor"), name, present.Run.VCPU)
	}
}
