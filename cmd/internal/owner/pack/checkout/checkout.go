// Package checkout tells the files that the owner has deleted from those that a project's folder only lacks.
//
// A file counts as deleted if this folder once had it with the same content, or if git shows its
// deletion. Without that memory and without git, no file counts as deleted.
package checkout

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// Mount is a local file or folder that a release ships.
type Mount struct {
	Local  string // absolute; it need not exist
	Target string // in the guest
	// Files and Secrets are the shipped paths, relative to Local. A single file is ".".
	Files, Secrets map[string]bool
	IsCopy         bool // it is read-only, so no volume has its files
	KeepsAll       bool // only Checkout.Pruned removes files
}

// Ships reports whether the mount has a path.
func (m Mount) Ships(rel string) bool { return m.Files[rel] || m.Secrets[rel] }

// Lacking has the paths that the previous release had in a Mount, and that this folder does not ship.
// A value is Folder, Secret, or the ID that git would give to the content.
type Lacking map[string]string

// The values of Lacking that name no content.
const (
	Folder = "folder"
	Secret = "secret"
)

// Difference divides Lacking. Each list is sorted.
type Difference struct {
	Kept, Removed []string
	Excluded      []string // they exist here without being shipped, or a file is in their way
}

// Compare decides which of the lacking paths the owner has deleted.
func (c *Checkout) Compare(ctx context.Context, m Mount, lacking Lacking) (d Difference, err error) {
	var absent []string
	for _, rel := range slices.Sorted(maps.Keys(lacking)) {
		switch _, err := os.Lstat(filepath.Join(m.Local, rel)); {
		case c.isPruned(filepath.Join(m.Local, rel)):
			d.Removed = append(d.Removed, rel)
		case m.hasReplacedParent(rel):
			absent = append(absent, rel)
		case err == nil:
			d.Excluded = append(d.Excluded, rel)
		case errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR):
			absent = append(absent, rel)
		default:
			return d, err
		}
	}
	deleted, err := findDeleted(ctx, m, absent, lacking)
	if err != nil {
		return d, err
	}
	needed, emptied := map[string]bool{}, map[string]bool{}
	for _, rel := range slices.Backward(absent) { // a folder after its content
		if !m.KeepsAll && !needed[rel] && (deleted[rel] || emptied[rel] || c.had[makeKey(m.Target, rel, lacking[rel])]) {
			d.Removed, emptied[path.Dir(rel)] = append(d.Removed, rel), true
		} else if m.hasReplacedParent(rel) {
			d.Excluded = append(d.Excluded, rel)
		} else {
			d.Kept, needed[path.Dir(rel)] = append(d.Kept, rel), true
		}
	}
	slices.Sort(d.Kept)
	slices.Sort(d.Excluded)
	slices.Sort(d.Removed)
	return d, nil
}

func (c *Checkout) isPruned(name string) bool {
	return slices.ContainsFunc(c.Pruned, func(dir string) bool { return name == dir || strings.HasPrefix(name, dir+"/") })
}

// hasReplacedParent reports whether a file or link has taken the place of a folder above a path.
func (m Mount) hasReplacedParent(rel string) bool {
	for dir := path.Dir(rel); dir != "."; dir = path.Dir(dir) {
		if info, err := os.Lstat(filepath.Join(m.Local, dir)); err == nil && !info.IsDir() {
			return true
		}
	}
	return false
}
