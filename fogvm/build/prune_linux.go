package build

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"time"
)

// PruneCache removes the cached steps in dir that no build has used since the given time, and
// returns the bytes freed. It keeps the steps of running builds.
func PruneCache(ctx context.Context, dir string, since time.Time) (freed int64, err error) {
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	spawn, err := newSpawner()
	if err != nil {
		return 0, err
	}
	w, err := openWorkspace(ctx, dir, spawn)
	if err != nil {
		return 0, err
	}
	defer closeWith(w.close, &err)
	if freed, err = w.evictSteps(ctx, math.MaxInt64, since); err != nil {
		return freed, fmt.Errorf("prune the build cache: %w", err)
	}
	return freed, nil
}

// RemoveCache deletes a cache directory that no build uses. Without root, its files belong to the
// IDs of a user namespace, so os.RemoveAll cannot delete them.
func RemoveCache(ctx context.Context, dir string) error {
	if os.RemoveAll(dir) == nil {
		return nil
	}
	spawn, err := newSpawner()
	if err != nil {
		return err
	}
	return (&workspace{spawn: spawn}).removeTree(ctx, dir)
}
