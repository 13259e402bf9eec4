package image

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/store/rootnode"
)

// File is a file or folder that hides the image's content at Target, like a bind mount. Links
// inside a folder stay links; sockets, pipes and devices are left out.
type File struct {
	Target   string // absolute
	Source   string // a local path; "": a file with Content
	Content  []byte
	UID, GID int
	Mode     uint32 // of Target itself; 0: readable by all, and executable if Source is
	// Exclude reports whether to leave out a path, relative to the folder. It may be nil.
	Exclude func(rel string) bool
	// Further is a second local folder, whose whole content joins that of the folder Source. It may be "".
	Further string
}

// AddFiles returns the image with one more layer, which contains the files. Equal content gives an
// equal layer, regardless of local times and owners.
func (im *Importer) AddFiles(ctx context.Context, img *Image, files []File) (*Image, error) {
	result := *img
	if len(files) == 0 {
		return &result, nil
	}
	t, err := im.readTree(ctx, img.Layers)
	if err != nil {
		return nil, err
	}
	content, err := im.newSpool()
	if err != nil {
		return nil, err
	}
	defer content.Close()
	err = content.writeSparse(ctx, func(w io.Writer) error {
		a := fileAdder{tree: t, content: w, limit: cmp.Or(im.limits.bytes, MaxAddedBytes)}
		// A target inside another target must come after it.
		for _, f := range slices.SortedStableFunc(slices.Values(files), func(a, b File) int {
			return strings.Compare(path.Clean(a.Target), path.Clean(b.Target))
		}) {
			if err := a.addTarget(ctx, f); err != nil {
				return fmt.Errorf("add %s at %s: %w", cmp.Or(f.Source, "a file"), f.Target, err)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	image, err := im.newSpool()
	if err != nil {
		return nil, err
	}
	defer image.Close()
	digest, err := t.takeDiff().writeSquashfs(ctx, im.Squash, image, map[string]io.ReaderAt{"": content})
	if err != nil {
		return nil, err
	}
	layer, err := im.storeLayer(ctx, image, digest)
	if err != nil {
		return nil, err
	}
	result.Layers = pushLayer(img.Layers, layer)
	return &result, nil
}

// readTree stacks layers of the store, given topmost first, as overlayfs does.
func (im *Importer) readTree(ctx context.Context, layers []rootnode.Entry) (*tree, error) {
	t := newTree(im.limits.newBudget())
	for _, layer := range slices.Backward(layers) {
		image, err := im.Store.Path(layer)
		if err != nil {
			return nil, err
		}
		t.layer++
		err = squashfs.List(image, func(h *tar.Header) error {
			e := &entry{Name: h.Name, Type: h.Typeflag, Link: h.Linkname, Mode: h.Mode, UID: h.Uid, GID: h.Gid, Xattrs: filterXattrs(h)}
			if isOverlayWhiteout(h) {
				e.Type = typeWhiteout
			}
			err := cmp.Or(ctx.Err(), t.applyEntry(e))
			if err == nil && h.PAXRecords[trustedOpaque] == "y" {
				err = t.applyEntry(&entry{Name: h.Name, Type: typeOpaque})
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	t.taken = t.layer
	return t, nil
}

type fileAdder struct {
	*tree
	content       io.Writer
	offset, limit int64
}

func (a *fileAdder) addTarget(ctx context.Context, f File) error {
	if !path.IsAbs(f.Target) || strings.ContainsRune(f.Target, 0) {
		return invalidf("the target must be an absolute path")
	}
	if !isID(f.UID) || !isID(f.GID) || f.Mode > 0o7777 {
		return invalidf("owner %d:%d or mode %o is invalid", f.UID, f.GID, f.Mode)
	}
	a.layer++
	var mode fs.FileMode
	if f.Source != "" {
		info, err := os.Stat(f.Source)
		if err != nil {
			return err
		}
		mode = info.Mode()
	}
	name, err := a.resolveTarget(f.Target, mode.IsDir())
	if err != nil {
		return err
	}
	e := entry{Name: name, UID: f.UID, GID: f.GID, Time: fixedTime, Mode: cmp.Or(int64(f.Mode), normalizeMode(mode))}
	switch {
	case f.Source == "":
		return a.addContent(e, bytes.NewReader(f.Content), int64(len(f.Content)))
	case mode.IsRegular():
		return a.addFile(e, os.Open, f.Source)
	case mode.IsDir():
		return a.addFolder(ctx, e, f)
	}
	return invalidf("the source is neither a file nor a folder")
}

// resolveTarget lets a folder follow a link at its target, such as /lib. A file replaces the
// link, so /etc/localtime does not overwrite a time zone.
func (a *fileAdder) resolveTarget(target string, folder bool) (string, error) {
	dir, base := path.Split(path.Clean(target))
	if folder {
		dir, base = dir+base, ""
	}
	dir, _, err := a.resolvePath(dir, true)
	name := path.Join(dir, base)
	if err == nil && (name == "" || isKernelPath(name+"/")) {
		err = invalidf("the guest creates %q itself; choose another target", "/"+name)
	}
	return name, err
}

func normalizeMode(mode fs.FileMode) int64 {
	if mode.IsDir() || mode&0o111 != 0 {
		return 0o755
	}
	return 0o644
}

func (a *fileAdder) addFolder(ctx context.Context, top entry, f File) error {
	top.Type = tar.TypeDir
	if err := cmp.Or(a.applyEntry(&top), a.applyEntry(&entry{Name: top.Name, Type: typeOpaque})); err != nil {
		return err
	}
	if err := a.addEntries(ctx, top, f); err != nil || f.Further == "" {
		return err
	}
	return a.addEntries(ctx, top, File{Source: f.Further})
}

func (a *fileAdder) addEntries(ctx context.Context, top entry, f File) error {
	root, err := os.OpenRoot(f.Source)
	if err != nil {
		return err
	}
	defer root.Close()
	return fs.WalkDir(root.FS(), ".", func(name string, d fs.DirEntry, err error) error {
		if err := cmp.Or(err, ctx.Err()); err != nil || name == "." {
			return err
		}
		if f.Exclude != nil && f.Exclude(name) {
			if d.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		e := top
		e.Name, e.Mode = path.Join(top.Name, name), normalizeMode(info.Mode())
		switch d.Type() {
		case 0:
			return a.addFile(e, root.Open, name)
		case fs.ModeDir:
			return a.applyEntry(&e)
		case fs.ModeSymlink:
			e.Type, e.Mode = tar.TypeSymlink, 0o777
			if e.Link, err = root.Readlink(name); err != nil {
				return err
			}
			return a.applyEntry(&e)
		}
		return nil
	})
}

func (a *fileAdder) addFile(e entry, open func(string) (*os.File, error), name string) error {
	f, err := open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if err = a.addContent(e, f, info.Size()); errors.Is(err, io.EOF) {
		return fmt.Errorf("%s changed while it was read; try again", name)
	}
	return err
}

func (a *fileAdder) addContent(e entry, r io.Reader, size int64) error {
	if size > a.limit-a.offset {
		return invalidf("the added files are too large: more than %d MiB; keep large data in a volume", a.limit>>20)
	}
	e.Type, e.Offset, e.Size = tar.TypeReg, a.offset, size
	a.offset += size
	if _, err := io.CopyN(a.content, r, size); err != nil {
		return err
	}
	return a.applyEntry(&e)
}
