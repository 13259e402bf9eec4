package packs

import (
	"context"
	"fmt"
	"reflect"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// MaxHistory limits the chain of parents that is followed.
const MaxHistory = 1000

// HaveSameFiles reports whether two packs are known to have the same files.
func HaveSameFiles(ctx context.Context, c *client.Client, s *store.Store, one, other string) bool {
	if one == other {
		return true
	}
	id, err := cid.Decode(other)
	root := c.FindRoot(ctx, s, other)
	if err != nil || root == nil {
		return false
	}
	files, err := Compare(ctx, c, s, one, id, root)
	return err == nil && (files == SameFiles || files == SamePack)
}

// Results of comparing the files of two packs.
const (
	OtherFiles = iota
	UnknownFiles
	SameFiles
	SamePack // everything is the same, except perhaps compression, author, jobs and the record of the source
)

// Compare compares an instance's current or earlier pack with its next one.
func Compare(ctx context.Context, c *client.Client, s *store.Store, present string, next cid.Cid, root *rootnode.Root) (int, error) {
	return CompareRoots(ctx, c, s, present, c.FindRoot(ctx, s, present), next, root)
}

// CompareRoots is Compare for a caller that has the current pack's root, or nil if unknown.
func CompareRoots(ctx context.Context, c *client.Client, s *store.Store, present string, old *rootnode.Root, next cid.Cid, root *rootnode.Root) (int, error) {
	id, err := cid.Decode(present)
	if err != nil || old == nil {
		return UnknownFiles, ctx.Err()
	}
	isImage := root.Run.Image != ""
	if !store.SameFiles(old.Layers, root.Layers) || isImage != (old.Run.Image != "") {
		return OtherFiles, nil
	}
	if isImage && old.Base != root.Base {
		return SameFiles, nil // the base provides only the kernel and tools
	}
	if old.Base != root.Base {
		_, base, err := c.ReadRoot(ctx, s, root.Base, next)
		if err != nil {
			return OtherFiles, fmt.Errorf("base %s: %w", root.Base, err)
		}
		if base == nil {
			return OtherFiles, fmt.Errorf("base %s is a pack", root.Base)
		}
		_, oldBase, err := c.ReadRoot(ctx, s, old.Base, id)
		if err != nil || oldBase == nil {
			return UnknownFiles, ctx.Err()
		}
		if !base.SameFiles(oldBase) {
			if base.Rootfs.SameFiles(oldBase.Rootfs) && (base.Runtime == nil) == (oldBase.Runtime == nil) {
				return SameFiles, nil // only the kernel differs
			}
			return OtherFiles, nil
		}
		if base.Runtime != nil {
			return SameFiles, nil // the agent or the firmware may be new
		}
	}
	x, y := *old, *root
	for _, r := range []*rootnode.Root{&x, &y} {
		r.Base, r.Layers, r.Author, r.Source = cid.Undef, nil, nil, nil
		r.Run = jobspec.WithoutJobs(r.Run)
	}
	if !reflect.DeepEqual(x, y) {
		return SameFiles, nil
	}
	// If no node has the current pack any more, the equivalent new pack should replace it.
	holders, err := c.API().Holders(ctx, present)
	if err != nil {
		return SameFiles, err
	}
	if len(holders.Nodes) == 0 {
		return SameFiles, nil
	}
	return SamePack, nil
}
