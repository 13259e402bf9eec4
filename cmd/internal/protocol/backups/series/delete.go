package series

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/crdt/stmt"
)

var (
	// ErrNotFreed means that objects stay because it is unknown whether a backup needs them.
	ErrNotFreed = errors.New("no space is freed")
	// ErrBusy is ErrNotFreed for a reason that passes by itself.
	ErrBusy = fmt.Errorf("%w while another backup is being written, or for a week if its node has crashed", ErrNotFreed)
)

// Prune deletes the backups that keep does not name, and what failed backups have left. node must not
// be writing to the series.
func (s Series) Prune(ctx context.Context, node stmt.Key, keep Keep) error {
	list, err := s.List(ctx)
	if err != nil {
		return err
	}
	if err := s.deleteObjects(ctx, indexFolder, keep.expired(list)); err != nil {
		return err
	}
	return s.Sweep(ctx, node)
}

// Remove deletes backups, and then the objects that no other backup needs. After ErrNotFreed the backups
// are gone, and a later call or Prune frees their space.
func (s Series) Remove(ctx context.Context, ids ...string) error {
	if at := slices.IndexFunc(ids, func(id string) bool { return !indexName.MatchString(id) }); at >= 0 {
		return fmt.Errorf("%.60q is not the ID of a backup", ids[at])
	}
	if err := s.deleteObjects(ctx, indexFolder, ids); err != nil {
		return err
	}
	return s.Sweep(ctx, stmt.Key{})
}

func (s Series) deleteObjects(ctx context.Context, folder string, names []string) error {
	return s.forEach(ctx, names, func(ctx context.Context, name string) error {
		if err := s.Place.Delete(ctx, s.path(folder, name)); err != nil {
			return fmt.Errorf("delete %s/%s: %w", folder, name, err)
		}
		return nil
	})
}

// Sweep deletes the objects that no backup needs. node, unless it is zero, is not writing to the series.
//
// A writer uses only new objects, and those of an index or of a marked draft that it has read after setting its
// mark. It removes the mark after writing its own index.
// So at a moment without marks, an object that no index
// names can never be needed again. Listings take time, so Sweep requires two in a row that are equal.
func (s Series) Sweep(ctx context.Context, node stmt.Key) error {
	unused, err := s.listObjects(ctx, dataFolder, dataName)
	if err != nil {
		return err
	}
	var ids map[string]int64
	for round := range 2 {
		if err := s.requireNoWriter(ctx, node); err != nil {
			return err
		}
		before := ids
		if ids, err = s.listObjects(ctx, indexFolder, indexName); err != nil {
			return err
		}
		if round > 0 && !maps.Equal(before, ids) {
			return ErrBusy
		}
	}
	var parts []string
	for id := range ids { // any order: a set
		if strings.HasSuffix(id, place.PartSuffix) {
			parts = append(parts, id)
			continue
		}
		x, err := s.loadIndex(ctx, id)
		if errors.Is(err, fs.ErrNotExist) {
			return ErrBusy
		} else if errors.Is(err, ErrDamaged) || errors.Is(err, ErrNewer) {
			return fmt.Errorf("%w until backup %s is deleted, because it is unknown what that one needs: %v", ErrNotFreed, id, err)
		} else if err != nil {
			return err
		}
		maps.DeleteFunc(unused, func(name string, _ int64) bool { _, used := x.Objects[name]; return used })
	}
	if err := s.deleteObjects(ctx, indexFolder, parts); err != nil {
		return err
	}
	return s.deleteObjects(ctx, dataFolder, slices.Sorted(maps.Keys(unused)))
}

// requireNoWriter deletes the marks that crashes have left, and returns ErrBusy if others remain.
func (s Series) requireNoWriter(ctx context.Context, node stmt.Key) error {
	marks, err := s.listObjects(ctx, begunFolder, begunName)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(marks)) {
		if time.Since(timeOf(name)) < abandonedAfter && !strings.Contains(name, writerTag(node)) {
			return ErrBusy
		}
		if err := s.deleteObjects(ctx, begunFolder, []string{name}); err != nil {
			return err
		}
	}
	return nil
}
