package packer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/download"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/base"
	"github.com/formthefog/formation/fogvm/confidential/verity"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// ConfidentialSuffix follows a base's name in the name of its confidential sibling.
const ConfidentialSuffix = "-confidential"

// finishConfidential gives a confidential pack its base and the dm-verity roots of its layers. It
// leaves other packs unchanged.
func (p *Packer) finishConfidential(ctx context.Context, root *rootnode.Root) (err error) {
	switch cfg := root.Run; {
	case cfg.Confidential == "":
		return nil
	case len(cfg.GPU) > 0:
		return usererr.Errorf(api.ExitUsage, "%s cannot be confidential and use a GPU, because its host could read the GPU's memory", root.Name).
			Hint("remove GPU from its Formfile")
	case cfg.MemoryBytes != 0 && cfg.MemoryBytes < storerun.MinConfidentialMemory:
		return usererr.Errorf(api.ExitUsage, "%s has %s of memory, and a confidential guest needs at least 256M", root.Name, phrase.Bytes(cfg.MemoryBytes)).
			Hint("add --memory 256M")
	}
	if p.rebuilt == nil { // a rebuild has the base of the pack under test
		if root.Base, err = p.findConfidentialBase(ctx, root); err != nil {
			return err
		}
	}
	root.Layers = slices.Clone(root.Layers)
	for i, layer := range root.Layers {
		if root.Layers[i].Verity, err = computeVerity(ctx, p.Store, layer); err != nil {
			return err
		}
	}
	return nil
}

// BaseToSign returns the base that Sign will give a pack.
func (p *Packer) BaseToSign(ctx context.Context, root *rootnode.Root) (_ *rootnode.Base, err error) {
	id := root.Base
	if root.Run.Confidential != "" {
		if id, err = p.findConfidentialBase(ctx, root); err != nil {
			return nil, err
		}
	}
	return p.Store.Base(ctx, id)
}

func computeVerity(ctx context.Context, s *store.Store, image rootnode.Entry) (rootnode.Digest, error) {
	path, err := s.Path(image)
	if err = errors.Join(err, ctx.Err()); err != nil {
		return nil, err
	}
	return verity.Root(path)
}

var errStockFirmware = errors.New("the firmware of that base is not hardened, so a host could boot what is not measured")

var errOtherParent = errors.New("the base of that name was not derived from")

// findConfidentialBase returns the confidential sibling of a pack's base, from the store, the swarm or the release.
func (p *Packer) findConfidentialBase(ctx context.Context, root *rootnode.Root) (cid.Cid, error) {
	parent, err := p.Store.Base(ctx, root.Base)
	switch {
	case err == nil && base.HasStockFirmware(parent):
		return cid.Undef, usererr.Errorf(api.ExitFailed, "%s: %v", parent.Name, errStockFirmware).Hint("build it again: {form base build --confidential}")
	case err != nil || parent.Runtime != nil:
		return root.Base, err
	case parent.Arch != "" && parent.Arch != "amd64":
		return cid.Undef, usererr.Errorf(api.ExitUsage, "%s is built for %s, but confidential guests run only on amd64", root.Name, parent.Arch).
			Hint("build it on an amd64 machine")
	}
	name := parent.Name + ConfidentialSuffix
	if root.Run.Image != "" && (parent.Name == debian13 || parent.Name == formfile.Debian13) {
		name = formfile.DefaultFrom + ConfidentialSuffix
	}
	checkFit := func(id cid.Cid) error {
		b, err := p.Store.Base(ctx, id)
		if err == nil && base.HasStockFirmware(b) {
			return errStockFirmware
		}
		// The layers of an image do not build on the base's files.
		if err == nil && (b.Runtime == nil || root.Run.Image == "" && !b.Rootfs.SameFiles(parent.Rootfs)) {
			return fmt.Errorf("%w %s", errOtherParent, phrase.ShortCID(root.Base.String()))
		}
		return err
	}
	id, err := p.Store.Resolve(name)
	if err == nil && p.EnsurePack(ctx, id) == nil && checkFit(id) == nil {
		return id, nil
	} else if err != nil && !errors.Is(err, store.ErrNotFound) {
		return cid.Undef, err
	}
	progress.Note(ctx, KindBase, "this machine has no base %s for %s; asking the swarm for it", name, root.Name)
	if id, err = p.fetchBaseAs(ctx, name, name, checkFit); err == nil || ctx.Err() != nil {
		return id, err
	}
	id, rerr := p.importReleasedBaseIf(ctx, name, checkFit)
	if !errors.Is(rerr, download.ErrMissing) && !errors.Is(rerr, errOtherParent) {
		return id, rerr
	}
	var flags []string
	if usual, err := p.Store.Resolve(formfile.DefaultFrom); err != nil || usual != root.Base {
		flags = []string{"--name", root.Base.String()}
	}
	why, _, _ := p.Swarm.Explain(err)
	e := usererr.Errorf(api.ExitNotFound, "%s needs the base %s, which could not be fetched: %s", root.Name, name, why).
		Hint("to build it: {form base build --confidential %s}", flags)
	if errors.Is(rerr, errOtherParent) {
		e.Hint("or switch to the released base, which has such a sibling, and build again: {form base import default --from-release}")
	}
	return cid.Undef, e
}

// checkVerityRoots compares the dm-verity roots that a confidential pack and its base declare with their
// images. A guest trusts only the roots, so a wrong one could stand for files that no rebuild has seen.
func checkVerityRoots(ctx context.Context, s *store.Store, pack *rootnode.Root) (*RebuildFailure, error) {
	if pack.Run.Confidential == "" {
		return nil, nil
	}
	base, err := s.Base(ctx, pack.Base)
	if err != nil {
		return nil, err
	}
	return CheckVerityRoots(ctx, s, append(slices.Clone(pack.Layers), base.Modules, base.Rootfs))
}

// CheckVerityRoots returns a failure if one of the images declares the dm-verity root of another.
func CheckVerityRoots(ctx context.Context, s *store.Store, images []rootnode.Entry) (*RebuildFailure, error) {
	for _, image := range images {
		if root, err := computeVerity(ctx, s, image); err != nil {
			return nil, err
		} else if !bytes.Equal(root, image.Verity) {
			return &RebuildFailure{Text: fmt.Sprintf("the dm-verity root of the %s %s belongs to another image, so a guest would run other files",
				image.Kind, image.Root)}, nil
		}
	}
	return nil, nil
}
