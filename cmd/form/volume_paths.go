package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// volumePaths returns the folders of a pack's volumes. ok is false if s does not have the pack.
func volumePaths(ctx context.Context, s *store.Store, pack string) (paths []string, ok bool) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, false
	}
	root, err := s.Pack(ctx, id)
	if err != nil {
		return nil, false
	}
	return pathsOf(root.Run.Volumes), true
}

func pathsOf(volumes []storerun.Volume) (paths []string) {
	for _, v := range volumes {
		paths = append(paths, v.Path)
	}
	return paths
}

// missingFrom returns the paths in some that are not in others.
func missingFrom(some, others []string) []string {
	return slices.DeleteFunc(slices.Clone(some), func(p string) bool { return slices.Contains(others, p) })
}

// checkVolumesMatch refuses a backup that shares no volume with the instance, and warns about those
// of its volumes that the instance lacks.
func (a *app) checkVolumesMatch(ctx context.Context, i api.Instance, backup string) error {
	return a.withStore(ctx, func(s *store.Store) error {
		have, known := volumePaths(ctx, s, i.Pack)
		from, ok := volumePaths(ctx, s, backup)
		if !known || !ok {
			return nil // the guest checks it later
		}
		switch left := missingFrom(from, have); {
		case len(left) == len(from):
			return cli.Errorf(api.ExitUsage, "the backup has volumes for %s, but %s has volumes for %s; there is nothing to restore", strings.Join(from, ", "), i.Name, cmp.Or(strings.Join(have, ", "), "nothing")).
				Hint("to restore the backup as a separate instance, add --name with a new name")
		case len(left) > 0:
			a.p.Warn("%s has no volume for %s, which is in the backup", i.Name, strings.Join(left, ", "))
		}
		return nil
	})
}
