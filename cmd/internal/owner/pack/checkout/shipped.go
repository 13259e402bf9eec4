package checkout

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/fogvm/guestwire/seed"
)

// maxShippedBytes is more than the mounts of a release may have.
const maxShippedBytes = 2 << 30

// Shipped is a file or folder in the pack of an earlier release. The zero value is empty.
type Shipped struct {
	Layers []string // squashfs files, topmost first; the first one that has Path counts
	Path   string   // absolute
}

// walk visits the file as ".", or the content of the folder.
func (s Shipped) walk(ctx context.Context, visit func(rel string, f *squashfs.File) error) error {
	found, room := false, int64(maxShippedBytes)
	for _, layer := range s.Layers {
		err := squashfs.Walk(layer, func(f *squashfs.File) error {
			name := path.Join("/", f.Name)
			rel, inside := strings.CutPrefix(name, s.Path+"/")
			switch {
			case name == s.Path:
				found, rel = true, "."
				if f.Typeflag == tar.TypeDir {
					return nil
				}
			case name == "/" || strings.HasPrefix(s.Path, name+"/"):
				return nil
			case !inside:
				return fs.SkipDir
			}
			if room -= f.Size; f.Size < 0 || room < 0 {
				return fmt.Errorf("%s has more than %d GiB", s.Path, maxShippedBytes>>30)
			}
			return errors.Join(ctx.Err(), visit(rel, f))
		})
		if found || err != nil {
			return err
		}
	}
	return nil
}

// ListLacking returns the paths that m does not ship.
func (s Shipped) ListLacking(ctx context.Context, m Mount) (Lacking, error) {
	lacking := Lacking{}
	return lacking, s.walk(ctx, func(rel string, f *squashfs.File) (err error) {
		switch {
		case m.Ships(rel):
		case f.Typeflag == tar.TypeDir:
			lacking[rel] = Folder
		case f.Typeflag == tar.TypeSymlink:
			lacking[rel], err = identifyContent(strings.NewReader(f.Linkname), int64(len(f.Linkname)))
		default:
			lacking[rel], err = identifyContent(f, f.Size)
		}
		return err
	})
}

// ListPaths returns all paths, each with whether it is a folder.
func (s Shipped) ListPaths(ctx context.Context) (map[string]bool, error) {
	paths := map[string]bool{}
	return paths, s.walk(ctx, func(rel string, f *squashfs.File) error {
		paths[rel] = f.Typeflag == tar.TypeDir
		return nil
	})
}

// ReadNotes returns the notes of a seed's folder.
func (s Shipped) ReadNotes(ctx context.Context) (n seed.Notes, err error) {
	var text bytes.Buffer
	s.Path += seed.NotesSuffix
	err = s.walk(ctx, func(_ string, f *squashfs.File) error {
		_, err := f.WriteTo(&text)
		return err
	})
	if err == nil && text.Len() > 0 {
		err = json.Unmarshal(text.Bytes(), &n)
	}
	return n, err
}

// Extract creates the file or folder name in root, with only the sorted paths and their parents.
func (s Shipped) Extract(ctx context.Context, root *os.Root, name string, paths []string) error {
	if !slices.Contains(paths, ".") {
		if err := root.Mkdir(name, 0o700); err != nil {
			return err
		}
	}
	return s.walk(ctx, func(rel string, f *squashfs.File) error {
		if _, wanted := slices.BinarySearch(paths, rel); !wanted {
			return nil
		}
		to := path.Join(name, rel)
		switch err := root.MkdirAll(path.Dir(to), 0o700); {
		case err != nil:
			return err
		case f.Typeflag == tar.TypeDir:
			return root.Mkdir(to, 0o700)
		case f.Typeflag == tar.TypeSymlink:
			return root.Symlink(f.Linkname, to)
		}
		w, err := root.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600|fs.FileMode(f.Mode)&0o100)
		if err != nil {
			return err
		}
		_, err = f.WriteTo(w)
		return errors.Join(err, w.Close())
	})
}
