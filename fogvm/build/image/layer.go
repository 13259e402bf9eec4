package image

import (
	"archive/tar"
	"cmp"
	"errors"
	"io"
	"math"
	"path"
	"strings"

	"github.com/formthefog/formation/fogvm/build/squashfs"
)

// Entry types in addition to those of package tar.
const (
	typeWhiteout = 'w' // hides Name in lower layers
	typeOpaque   = 'o' // hides the content of folder Name in lower layers
)

// entry is one checked header of a layer. The cache stores its exported fields.
type entry struct {
	Name         string // clean and relative; "." is the root
	Type         byte
	Link         string
	Mode, Time   int64
	UID, GID     int
	Xattrs       map[string]string // as PAX records
	Offset, Size int64             // of the content in the layer's spool

	diffID string // of the layer that has the content
}

func (e *entry) xattrBytes() (n int) {
	const overhead = 32 // of a map's element
	for key, value := range e.Xattrs {
		n += overhead + len(key) + len(value)
	}
	return n
}

// readLayer checks and lists an uncompressed layer, and writes its files to content, one
// after the other. It reads r to the end, as padding counts for the digest.
func readLayer(r io.Reader, content io.Writer, b *budget) ([]entry, error) {
	r = io.TeeReader(r, &b.stream)
	var entries []entry
	var offset int64
	for files := tar.NewReader(r); ; {
		h, err := files.Next()
		if err == io.EOF {
			_, err := io.Copy(io.Discard, r)
			return entries, err
		}
		if err != nil && !errors.Is(err, tar.ErrInsecurePath) { // parseHeader validates names
			return nil, err
		}
		e, keep, err := parseHeader(h)
		if err := cmp.Or(err, b.spendEntry(len(e.Name)+len(e.Link)+e.xattrBytes()), b.content.spend(e.Size)); err != nil {
			return nil, err
		}
		if !keep {
			continue
		}
		if e.Size > 0 {
			e.Offset, offset = offset, offset+e.Size
			if _, err := io.Copy(content, files); err != nil {
				return nil, err
			}
		}
		entries = append(entries, e)
	}
}

// cleanName also copies the name, which may be a small part of a large PAX header.
func cleanName(name string) (clean string, inside bool) {
	clean = strings.Clone(path.Clean(strings.TrimLeft(name, "/")))
	return clean, clean != ".." && !strings.HasPrefix(clean, "../")
}

func parseHeader(h *tar.Header) (e entry, keep bool, err error) {
	name, inside := cleanName(h.Name)
	dir, base := path.Dir(name), path.Base(name)
	switch {
	case h.Typeflag == tar.TypeXGlobalHeader:
		return e, false, nil
	case !inside:
		return e, false, invalidf("the name %.200q leads out of the image", h.Name)
	case len(name) > maxPath || len(h.Linkname) > maxPath:
		return e, false, invalidf("the name or link target of %.200q is too long", name)
	case base == ".wh..wh..opq":
		return entry{Name: dir, Type: typeOpaque}, true, nil
	case base == ".wh." || base == ".wh.." || base == ".wh...":
		return e, false, invalidf("the whiteout %.200q names no file", name)
	case strings.HasPrefix(base, ".wh."):
		return entry{Name: path.Join(dir, base[len(".wh."):]), Type: typeWhiteout}, true, nil
	case !isID(h.Uid) || !isID(h.Gid):
		return e, false, invalidf("%.200q has the invalid owner %d:%d", name, h.Uid, h.Gid)
	}
	e = entry{Name: name, Type: h.Typeflag, Mode: h.Mode & 0o7777, UID: h.Uid, GID: h.Gid, Time: min(max(h.ModTime.Unix(), 0), math.MaxUint32)}
	switch h.Typeflag {
	case tar.TypeReg, tar.TypeGNUSparse, tar.TypeCont:
		e.Type, e.Size, e.Xattrs = tar.TypeReg, h.Size, filterXattrs(h)
	case tar.TypeDir:
		e.Xattrs = filterXattrs(h)
	case tar.TypeSymlink:
		if e.Link, e.Mode = strings.Clone(h.Linkname), 0o777; e.Link == "" {
			return e, false, invalidf("the link %.200q has no target", name)
		}
	case tar.TypeLink:
		if e.Link, inside = cleanName(h.Linkname); !inside {
			return e, false, invalidf("the hard link %.200q leads out of the image, to %.200q", name, h.Linkname)
		}
	case tar.TypeChar, tar.TypeBlock:
		if isOverlayWhiteout(h) || isKernelPath(name) {
			return e, false, nil
		}
	case tar.TypeFifo:
	default:
		return e, false, invalidf("%.200q has the unknown type %q", name, h.Typeflag)
	}
	if e.xattrBytes() > maxXattrs {
		return e, false, invalidf("the extended attributes of %.200q take more than %d KiB", name, maxXattrs>>10)
	}
	if name == "." && e.Type != tar.TypeDir {
		return e, false, invalidf("its root is not a folder")
	}
	return e, name != ".", nil // the guest creates its own root folder
}

func isID(id int) bool { return id >= 0 && int64(id) < math.MaxUint32 }

func isOverlayWhiteout(h *tar.Header) bool {
	return h.Typeflag == tar.TypeChar && h.Devmajor == 0 && h.Devminor == 0
}

// isKernelPath reports whether the name is below a mount of the guest's kernel.
func isKernelPath(name string) bool {
	return strings.HasPrefix(name, "dev/") || strings.HasPrefix(name, "proc/") || strings.HasPrefix(name, "sys/")
}

// filterXattrs drops attributes that would control overlayfs, or that belong to the build host.
func filterXattrs(h *tar.Header) (kept map[string]string) {
	for key, value := range h.PAXRecords {
		name, ok := strings.CutPrefix(key, squashfs.XattrPrefix)
		ofUser := strings.HasPrefix(name, "user.") && name != "user." && !strings.HasPrefix(name, "user.overlay.")
		if !ok || value == "" || len(name) > maxFileName || !ofUser && name != "security.capability" {
			continue
		}
		if kept == nil {
			kept = map[string]string{}
		}
		kept[strings.Clone(key)] = strings.Clone(value)
	}
	return kept
}
