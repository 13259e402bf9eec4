package image

import (
	"archive/tar"
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/build/squashfs"
)

// The marks of an opaque folder. A guest reads the first, and a rootless build the second.
const (
	trustedOpaque = squashfs.XattrPrefix + "trusted.overlay.opaque"
	userOpaque    = squashfs.XattrPrefix + "user.overlay.opaque"
)

// diff is one layer for overlayfs. Each name appears once, after its folder, and each hard
// link after its file: mksquashfs mishandles anything else.
type diff struct {
	entries []entry
	// hidesAll means an opaque root. Overlayfs ignores that mark, so lower layers must be left out.
	hidesAll bool
	// devices are left out, because a build without root could not unpack them.
	devices []string
}

// takeDiff returns the changes since its last call.
func (t *tree) takeDiff() diff {
	d := diff{hidesAll: t.root.cleared > t.taken}
	d.addFolder(t.root, "", t.taken, d.hidesAll, map[*entry]string{})
	t.taken = t.layer
	return d
}

// addFolder adds the changes in a folder. A folder under an opaque mark gets no whiteouts, because
// overlayfs would list them as broken files.
func (d *diff) addFolder(folder *node, dir string, since int, covered bool, files map[*entry]string) {
	var names []string
	for name, n := range folder.children {
		if n.touched > since {
			names = append(names, name)
		}
	}
	if !covered {
		names = slices.AppendSeq(names, maps.Keys(folder.removed))
	}
	slices.Sort(names)
	for _, base := range slices.Compact(names) {
		n, name := folder.children[base], path.Join(dir, base)
		if n != nil && (n.Type == tar.TypeChar || n.Type == tar.TypeBlock) {
			d.devices, n = append(d.devices, name), nil
			if covered || !folder.removed[base] {
				continue
			}
		}
		if n == nil {
			d.entries = append(d.entries, entry{Name: name, Type: tar.TypeChar, Time: fixedTime})
			continue
		}
		e := *n.entry
		e.Name = name
		opaque := e.Type == tar.TypeDir && !covered && (n.cleared > since || folder.removed[base])
		if opaque {
			e.Xattrs = map[string]string{trustedOpaque: "y", userOpaque: "y"}
			maps.Copy(e.Xattrs, n.Xattrs)
		}
		if n.declared <= since { // the time of a lower layer would keep images from sharing this one
			e.Time = fixedTime
		}
		if first, linked := files[n.entry]; linked {
			e.Type, e.Link, e.Size, e.Xattrs = tar.TypeLink, first, 0, nil
		} else if e.Type == tar.TypeReg {
			files[n.entry] = name
		}
		d.entries = append(d.entries, e)
		if e.Type == tar.TypeDir {
			d.addFolder(n, name, since, covered || opaque, files)
		}
	}
	folder.removed = nil
}

// cacheKey hashes everything that the converted layer depends on, without reading file content.
func (d diff) cacheKey() string {
	sum := sha256.New()
	for _, e := range d.entries {
		fmt.Fprintf(sum, "%q %c %q %o %d %d:%d %q\n", e.Name, e.Type, e.Link, e.Mode, e.Time, e.UID, e.GID, e.Xattrs)
		if e.Size > 0 {
			fmt.Fprintln(sum, e.diffID, e.Offset, e.Size)
		}
	}
	return fmt.Sprintf("layer %x", sum.Sum(nil))
}

// writeTar reads the content of files from the spools, which are keyed by diff ID.
func (d diff) writeTar(ctx context.Context, w io.Writer, spools map[string]io.ReaderAt) error {
	buffered, buffer := bufio.NewWriterSize(w, bufferSize), make([]byte, bufferSize)
	files := tar.NewWriter(buffered)
	for _, e := range d.entries {
		err := files.WriteHeader(squashfs.KeepLinkTarget(&tar.Header{
			Name: e.Name, Typeflag: e.Type, Linkname: e.Link, Size: e.Size, Mode: e.Mode, Uid: e.UID, Gid: e.GID,
			ModTime: time.Unix(e.Time, 0), PAXRecords: e.Xattrs, Format: tar.FormatPAX,
		}))
		if err == nil {
			_, err = io.CopyBuffer(files, contextReader{ctx, io.NewSectionReader(spools[e.diffID], e.Offset, e.Size)}, buffer)
		}
		if err != nil {
			return fmt.Errorf("convert %.200q: %w", e.Name, err)
		}
	}
	return errors.Join(files.Close(), buffered.Flush())
}

// writeSquashfs converts the diff, and returns the digest of its files.
func (d diff) writeSquashfs(ctx context.Context, squash squashfs.Writer, image *spool, spools map[string]io.ReaderAt) ([]byte, error) {
	latest, ids := int64(fixedTime), map[int]bool{}
	for _, e := range d.entries {
		latest, ids[e.UID], ids[e.GID] = max(latest, e.Time), true, true
	}
	if len(ids) > maxOwners {
		return nil, invalidf("its files have more than %d different owners", maxOwners)
	}
	sum := sha256.New()
	err := squash.Write(ctx, image.File, latest, func(w io.Writer) error { return d.writeTar(ctx, io.MultiWriter(sum, w), spools) })
	return sum.Sum(nil), err
}
