package seed

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/store/run"
)

// carryOver merges the app's changes to a writable copy into the seed's folder. Those changes are a
// side of their own: if the release is undone, the app continues to write there.
func (g Merger) carryOver(s run.Seed, c run.Carry, local *merge) ([]Conflict, error) {
	from, as := filepath.Join(g.Changes, c.From), "."
	if s.File {
		as = path.Base(s.Target)
	}
	top, err := os.Lstat(from)
	if errors.Is(err, fs.ErrNotExist) { // nothing was written, or this is a later disk
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	m, err := g.openMerge(s.Place, c.From)
	if err != nil {
		return nil, err
	}
	sum := sha256.New()
	err = walkTree(from, as, func(_, rel string, info fs.FileInfo) error {
		_, err := fmt.Fprintf(sum, "%q %d %d\n", rel, info.Size(), info.ModTime().UnixNano())
		return err
	})
	stamp := hex.EncodeToString(sum.Sum(nil))
	if err != nil || m.Stamp == stamp {
		return nil, err
	}
	if m.isNew && top.IsDir() {
		uid, gid := ownerOf(top)
		if err := errors.Join(os.Chown(m.top, uid, gid), os.Chmod(m.top, top.Mode())); err != nil {
			return nil, err
		}
	}
	items := map[string]item{}
	m.local = local
	if err := errors.Join(local.loadFiles(), listTree(items, from, as)); err != nil {
		return nil, err
	}
	if err := m.run(items); err != nil {
		return nil, err
	}
	clear(local.sums)
	return m.finish(stamp)
}

// assumeBase counts those items as merged that the app has changed or deleted in a writable copy,
// and that are unchanged locally.
func (g Merger) assumeBase(s run.Seed, c run.Carry, items map[string]item, base map[string]entry) error {
	for name, i := range items {
		if !c.Compared || slices.Contains(c.Edited, name) {
			continue
		}
		rel := name
		if s.File {
			rel = "."
		}
		touched, err := isTouched(filepath.Join(g.Changes, c.From), rel)
		if err != nil {
			return err
		}
		if touched {
			base[name] = i.entry
		}
	}
	return nil
}

// isTouched reports whether the upper folder of an overlay has a path, or hides it.
func isTouched(upper, rel string) (bool, error) {
	for at := rel; ; at = path.Dir(at) {
		name := filepath.Join(upper, at)
		switch info, err := os.Lstat(name); {
		case errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR):
		case err != nil:
			return false, err
		case at == rel || !info.IsDir() || isOpaque(name):
			return true, nil
		}
		if at == "." {
			return false, nil
		}
	}
}

func isOpaque(dir string) bool {
	var value [1]byte
	_, err := unix.Lgetxattr(dir, "trusted.overlay.opaque", value[:])
	return err == nil && value[0] == 'y' // most folders have no such attribute
}
