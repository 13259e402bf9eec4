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

// volumePaths are the folders that a pack has volumes for; ok: the pack is here.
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

// without are those of some paths that others lack.
func without(some, others []string) []string {
	return slices.DeleteFunc(slices.Clone(some), func(p string) bool { return slices.Contains(others, p) })
}

// fitsVolumes refuses a backup that has nothing for the volumes of an instance, and tells
// what of it has no place there.
func (a *app) fitsVolumes(ctx context.Context, i api.Instance, backup string) error {
	return a.withStore(ctx, func(s *store.Store) error {
		have, known := volumePaths(ctx, s, i.Pack)
		from, ok := volumePaths(ctx, s, backup)
		if !known || !ok {
			return nil // the machine has the last word
		}
		switch left := without(from, have); {
		case len(left) == len(from):
			return cli.Errorf(api.ExitUsage, "the backup has %s, and %s has volumes for %s: there is nothing to restore", strings.Join(from, ", "), i.Name, cmp.Or(strings.Join(have, ", "), "nothing")).
				Hint("as an instance of its own: form restore FILE --name NEW")
		case len(left) > 0:
			a.p.Warn("%s has no volume for %s of the backup", i.Name, strings.Join(left, ", "))
		}
		return nil
	})
}
