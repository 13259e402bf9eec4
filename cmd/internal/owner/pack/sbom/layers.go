package sbom

import (
	"archive/tar"
	"context"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// The files that a bill is made from. Links are not followed, so both usual places are listed.
const (
	dpkgStatus     = "var/lib/dpkg/status"
	apkDatabase    = "lib/apk/db/installed"
	usrApkDatabase = "usr/lib/apk/db/installed"
	etcRelease     = "etc/os-release"
	usrRelease     = "usr/lib/os-release"
)

// maxFile limits each of these files. A desktop's dpkg database has 3 MiB.
const maxFile = 32 << 20

// readFiles returns those of the files that exist in an overlay of layers, topmost first.
func readFiles(ctx context.Context, s *store.Store, layers []rootnode.Entry) (map[string]string, error) {
	files := map[string]string{}
	wanted := []string{dpkgStatus, apkDatabase, usrApkDatabase, etcRelease, usrRelease}
	for _, e := range layers {
		image, err := s.Path(e)
		if err != nil {
			return nil, err
		}
		if wanted, err = readLayer(ctx, image, wanted, files); err != nil {
			return nil, err
		}
	}
	return files, nil
}

// readLayer adds the wanted files of one layer to files, and returns those that it does not hide.
func readLayer(ctx context.Context, image string, wanted []string, files map[string]string) (below []string, err error) {
	below = slices.Clone(wanted)
	err = squashfs.Walk(image, func(f *squashfs.File) error {
		if err := ctx.Err(); err != nil || f.Name == "" {
			return err
		}
		leadsTo := func(name string) bool { return name == f.Name || strings.HasPrefix(name, f.Name+"/") }
		if !slices.ContainsFunc(wanted, leadsTo) {
			return fs.SkipDir
		}
		isWanted := slices.Contains(wanted, f.Name)
		if isWanted || f.Typeflag != tar.TypeDir || f.PAXRecords[squashfs.XattrPrefix+"trusted.overlay.opaque"] == "y" {
			below = slices.DeleteFunc(below, leadsTo)
		}
		if !isWanted || f.Typeflag != tar.TypeReg {
			return nil
		}
		if f.Size > maxFile {
			return fmt.Errorf("/%s has %d bytes, more than %d", f.Name, f.Size, maxFile)
		}
		var text strings.Builder
		_, err := f.WriteTo(&text)
		files[f.Name] = text.String()
		return err
	})
	return below, err
}
