package packer

import (
	"archive/tar"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/build/credential"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// systemFolders have what a package manager writes and deletes.
var systemFolders = []string{"var/cache/", "var/lib/apt/", "var/lib/dpkg/", "var/log/", "usr/share/doc/", "usr/share/man/"}

// ListDeletedFiles returns the files that a pack's layers contain although its guests do not see them: those that a
// later step has deleted, and the credentials that it has replaced. s must have the pack.
func ListDeletedFiles(ctx context.Context, s *store.Store, root *rootnode.Root) ([]string, error) {
	if len(root.Layers) < 2 {
		return nil, nil
	}
	seen := mergedLayers{}
	var all []layerFile
	for _, e := range slices.Backward(root.Layers) {
		var layer []layerFile
		if err := walkLayer(ctx, s, &e, func(*tar.Header) bool { return false }, func(f layerFile) { layer = append(layer, f) }); err != nil {
			return nil, fmt.Errorf("read the layer %s: %w", e.Root, err)
		}
		seen.cover(layer)
		all = append(all, layer...)
	}
	var names []string
	for _, f := range all {
		last := seen[f.Name]
		switch {
		case f.Typeflag != tar.TypeReg || f.Size == 0 || last.Header == f.Header:
		case slices.ContainsFunc(systemFolders, func(folder string) bool { return strings.HasPrefix(f.Name, folder) }):
		case last.Header == nil || last.Typeflag != tar.TypeReg || credential.IsName("/"+f.Name):
			names = append(names, "/"+f.Name)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(names))), nil
}
