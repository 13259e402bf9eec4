package packer

import (
	"archive/tar"
	"context"
	"fmt"
	"maps"
	"path"
	"slices"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// FileChanges lists the files that differ between two packs.
type FileChanges struct {
	List []FileChange `json:"list"` // sorted by path; never nil
	More int          `json:"more"` // the number that List omits
}

// FileChange is a file that differs.
type FileChange struct {
	Path string `json:"path"`
	// Change is added, removed, type, content, link, mode, owner or attributes. A file of the base counts as added
	// when a layer replaces it.
	Change string `json:"change"`
}

const maxFileChanges = 500

// DiffFiles compares the files in the layers of two packs, which s must have. It ignores their times and their bases.
func DiffFiles(ctx context.Context, s *store.Store, from, to *rootnode.Root) (*FileChanges, error) {
	var files [2]mergedLayers
	for n, pair := range [][2]*rootnode.Root{{from, to}, {to, from}} {
		files[n] = mergedLayers{}
		for _, e := range slices.Backward(pair[0].Layers) {
			// A layer that both packs have is not hashed. If the other pack hides one of its files, the file counts as changed.
			isShared := slices.ContainsFunc(pair[1].Layers, func(o rootnode.Entry) bool { return o.Root == e.Root })
			var layer []layerFile
			if err := walkLayer(ctx, s, &e, func(*tar.Header) bool { return !isShared }, func(f layerFile) { layer = append(layer, f) }); err != nil {
				return nil, fmt.Errorf("read the layer %s: %w", e.Root, err)
			}
			files[n].cover(layer)
		}
	}
	return files[0].changesTo(files[1]), nil
}

// mergedLayers has the entries that a guest sees, by name, and the whiteouts that hide files of the base.
type mergedLayers map[string]layerFile

func isWhiteout(f layerFile) bool {
	return f.Header != nil && f.Typeflag == tar.TypeChar && f.Devmajor == 0 && f.Devminor == 0
}

// cover puts a layer on top, by the rules of overlayfs.
func (m mergedLayers) cover(layer []layerFile) {
	hides := map[string]bool{}
	for _, f := range layer {
		hides[f.Name] = f.Typeflag != tar.TypeDir || f.PAXRecords[squashfs.XattrPrefix+"trusted.overlay.opaque"] == "y"
	}
	maps.DeleteFunc(m, func(name string, _ layerFile) bool {
		for dir := path.Dir(name); dir != "." && dir != "/"; dir = path.Dir(dir) {
			if hides[dir] {
				return true
			}
		}
		return false
	})
	for _, f := range layer {
		m[f.Name] = f
	}
}

func (m mergedLayers) changesTo(next mergedLayers) *FileChanges {
	out, all := &FileChanges{List: []FileChange{}}, maps.Clone(m)
	maps.Copy(all, next)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		before, after, change := m[name], next[name], ""
		switch {
		case isWhiteout(before) && isWhiteout(after):
		case isWhiteout(after):
			change = "removed"
		case isWhiteout(before):
			change = "added"
		case before.Header != nil && after.Header != nil:
			change = describeChange(before, after)
		case all[name].Typeflag == tar.TypeDir: // a layer repeats the folders above its files
		case before.Header == nil:
			change = "added"
		default:
			change = "removed"
		}
		switch {
		case change == "" || change == "time":
		case len(out.List) == maxFileChanges:
			out.More++
		default:
			out.List = append(out.List, FileChange{"/" + name, change})
		}
	}
	return out
}
