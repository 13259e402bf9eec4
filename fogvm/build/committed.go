package build

import (
	"archive/tar"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// A VM keeps the files that a commit has read, so its changes include those of earlier commits. This file omits them.

const opaqueRecord = squashfs.XattrPrefix + "trusted.overlay.opaque"

// layerEntry is a file, link, folder or whiteout of a layer.
type layerEntry struct {
	*tar.Header
	digest    string // as in guestwire.PackFile
	isOmitted bool
}

func (e *layerEntry) path() string   { return path.Join("/", e.Name) }
func (e *layerEntry) isDir() bool    { return e.Typeflag == tar.TypeDir }
func (e *layerEntry) isOpaque() bool { return e.isDir() && e.PAXRecords[opaqueRecord] != "" }

// isSameFile ignores times.
func (e *layerEntry) isSameFile(o *layerEntry) bool {
	if o == nil || e.Typeflag != o.Typeflag {
		return false
	}
	if e.Typeflag == tar.TypeChar {
		return true
	}
	hasSameAccess := e.Typeflag == tar.TypeSymlink || e.Mode == o.Mode && maps.Equal(e.PAXRecords, o.PAXRecords)
	return hasSameAccess && e.digest == o.digest && e.Uid == o.Uid && e.Gid == o.Gid
}

// readCommitted returns the entries of a stack of layers by their paths. images has the topmost first.
func readCommitted(images []string) (map[string]*layerEntry, error) {
	all := map[string]*layerEntry{}
	for _, image := range slices.Backward(images) {
		err := squashfs.Walk(image, func(f *squashfs.File) (err error) {
			e := &layerEntry{Header: f.Header}
			switch f.Typeflag {
			case tar.TypeReg:
				e.digest, err = guestwire.DigestOfContent(f.WriteTo)
			case tar.TypeSymlink:
				e.digest = guestwire.DigestOfLink(f.Linkname)
			}
			name := e.path()
			if below := all[name]; below != nil && below.isDir() && (!e.isDir() || e.isOpaque()) {
				maps.DeleteFunc(all, func(other string, _ *layerEntry) bool { return strings.HasPrefix(other, name+"/") })
			} else if below != nil && below.isDir() {
				return nil // it stays opaque, if it was
			}
			all[name] = e
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// omitCommitted marks the entries that earlier commits have already. Folders stay, for their owners and modes.
func omitCommitted(entries []*layerEntry, committed map[string]*layerEntry) {
	byPath := map[string]*layerEntry{}
	for _, e := range entries {
		byPath[e.path()] = e
	}
	thinned := map[string]bool{}     // the folders below which the VM lacks a committed entry
	for name, e := range committed { // any order: it fills a set
		for at := name; byPath[name] == nil && e.Typeflag != tar.TypeChar && at != "/"; at = path.Dir(at) {
			thinned[path.Dir(at)] = true
		}
	}
	whole := map[string]bool{} // the folders that hide all earlier files, and so need all their own
	for _, e := range entries {
		name, file := e.path(), e
		if target := byPath[path.Join("/", e.Linkname)]; e.Typeflag == tar.TypeLink && target != nil {
			file = target
		}
		switch was := committed[name]; {
		case whole[path.Dir(name)]:
			whole[name] = true
		case e.isOpaque() && (was == nil || !was.isOpaque() || thinned[name]):
			whole[name] = true
		case e.isDir():
			delete(e.PAXRecords, opaqueRecord)
		default:
			e.isOmitted = file.isSameFile(was)
		}
		file.isOmitted = file.isOmitted && e.isOmitted
	}
	for _, e := range entries { // hard links stay together
		if target := byPath[path.Join("/", e.Linkname)]; e.Typeflag == tar.TypeLink && target != nil {
			e.isOmitted = target.isOmitted
		}
	}
}

// copyEntries copies a tar stream with these entries, without the omitted ones.
func copyEntries(w io.Writer, r io.Reader, entries []*layerEntry) error {
	in, to := tar.NewReader(r), tar.NewWriter(w)
	for _, e := range entries {
		_, err := in.Next()
		if err == nil && !e.isOmitted {
			if err = to.WriteHeader(e.Header); err == nil {
				_, err = io.Copy(to, in)
			}
		}
		if err != nil {
			return fmt.Errorf("%s: %w", e.path(), err)
		}
	}
	return to.Close()
}
