package build

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/squashfs"
)

// maxAccountFile bounds /etc/passwd and its kin, which are read whole.
const maxAccountFile = 4 << 20

// Changes says what of a machine's changes becomes a layer.
type Changes struct {
	// Logins are accounts that the machine makes at each start: no layer holds one.
	Logins []string
	// Own says which files the machine writes by itself at each start.
	Own func(name string) bool
	// Tell hears of each file that becomes part of the layer; nil: nobody does.
	Tell func(name string, size int64, deleted bool)
}

// ChangedFiles is what became of a machine's changes.
type ChangedFiles struct {
	Files, Deleted int
	Bytes          int64
	Warnings       []string
}

// accountFiles are those whose lines begin with a name.
var accountFiles = []string{"etc/passwd", "etc/shadow", "etc/group", "etc/gshadow", "etc/passwd-", "etc/shadow-", "etc/group-", "etc/gshadow-", "etc/subuid", "etc/subgid"}

// Look reads the changes, and makes nothing of them.
func (c Changes) Look(changes io.Reader) (ChangedFiles, error) { return c.copy(io.Discard, changes) }

// copy writes, as the tar stream of a layer, what another one holds of an overlay's
// changes. The names in it are a machine's word: none leads out of the layer.
func (c Changes) copy(w io.Writer, r io.Reader) (out ChangedFiles, err error) {
	in, to := tar.NewReader(r), tar.NewWriter(w)
	left := map[string]bool{} // out, and perhaps the target of a hard link
	for {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			_, err := io.Copy(io.Discard, r) // the padding, so that its writer ends well
			return out, errors.Join(err, to.Close())
		}
		if err != nil {
			return out, fmt.Errorf("read the changes: %w", err)
		}
		name := path.Clean(h.Name)
		if name == "." {
			continue
		}
		if path.IsAbs(name) || name == ".." || strings.HasPrefix(name, "../") {
			return out, fmt.Errorf("the changes name %q, which is outside the machine", h.Name)
		}
		if h.Typeflag != tar.TypeDir && (c.Own != nil && c.Own("/"+name)) {
			left[name] = true
			continue
		}
		body := io.Reader(in)
		n := &tar.Header{Typeflag: h.Typeflag, Name: name, Mode: h.Mode & 0o7777, Uid: h.Uid, Gid: h.Gid, Size: h.Size,
			ModTime: h.ModTime.Truncate(1e9), Format: tar.FormatPAX, PAXRecords: map[string]string{}}
		for k, v := range h.PAXRecords {
			if x, ok := strings.CutPrefix(k, "SCHILY.xattr."); ok && keepXattr(x) {
				n.PAXRecords[k] = v
			}
		}
		if acl := h.PAXRecords["SCHILY.acl.access"] + h.PAXRecords["SCHILY.acl.default"]; acl != "" {
			// A layer cannot hold one, and the mode has its mask where the group's rights are.
			n.Mode = withoutACL(n.Mode, acl)
			out.warn("/%s loses its access control list (setfacl), which a pack cannot hold", name)
		}
		switch h.Typeflag {
		case tar.TypeReg:
			if slices.Contains(accountFiles, name) {
				text, err := c.accounts(name, h.Size, in, &out)
				if err != nil {
					return out, err
				}
				n.Size, body = int64(len(text)), bytes.NewReader(text)
			}
			out.Files++
			out.Bytes += n.Size
		case tar.TypeDir:
			n.Name += "/"
		case tar.TypeSymlink:
			n.Linkname = h.Linkname
			n = squashfs.KeepLinkTarget(n)
			out.Files++
		case tar.TypeLink:
			n.Linkname, n.PAXRecords = path.Clean(h.Linkname), nil
			if left[n.Linkname] {
				out.warn("/%s is another name of /%s and is left out with it", name, n.Linkname)
				continue
			}
		case tar.TypeFifo:
		case tar.TypeChar:
			if h.Devmajor != 0 || h.Devminor != 0 {
				out.warn("/%s is a device and is left out", name)
				continue
			}
			out.Deleted++ // an overlay's word for it
		default:
			out.warn("/%s is neither a file nor a folder and is left out", name)
			continue
		}
		if c.Tell != nil && h.Typeflag != tar.TypeDir {
			c.Tell("/"+name, n.Size, h.Typeflag == tar.TypeChar)
		}
		if err := to.WriteHeader(n); err != nil {
			return out, fmt.Errorf("/%s: %w", name, err)
		}
		if n.Size > 0 {
			if _, err := io.Copy(to, body); err != nil {
				return out, fmt.Errorf("/%s: %w", name, err)
			}
		}
	}
}

// keepXattr: what belongs to the files, and the mark of a folder that hides the one below.
func keepXattr(name string) bool {
	return name == "security.capability" || name == "trusted.overlay.opaque" || strings.HasPrefix(name, "user.") && !strings.HasPrefix(name, "user.overlay.")
}

// withoutACL is a file's mode with the rights that its group has by an access control
// list in text form. Rights that the list does not name are not given.
func withoutACL(mode int64, acl string) int64 {
	mode &^= 0o070
	for entry := range strings.FieldsFuncSeq(acl, func(r rune) bool { return r == ',' || r == '\n' }) {
		rights, ok := strings.CutPrefix(entry, "group::")
		if !ok {
			continue
		}
		for i, letter := range "rwx" {
			if i < len(rights) && rune(rights[i]) == letter {
				mode |= 0o040 >> i
			}
		}
		break // what follows is for new files in a folder
	}
	return mode
}

// accounts leaves the logins out, and the passwords of all others: everybody in the
// swarm can read a pack.
func (c Changes) accounts(name string, size int64, r io.Reader, out *ChangedFiles) ([]byte, error) {
	if size > maxAccountFile {
		return nil, fmt.Errorf("/%s has %d bytes, more than %d", name, size, maxAccountFile)
	}
	text, err := io.ReadAll(r)
	if err != nil {
		return nil, fmt.Errorf("/%s: %w", name, err)
	}
	var kept bytes.Buffer
	for line := range strings.Lines(string(text)) {
		fields := strings.Split(strings.TrimSuffix(line, "\n"), ":")
		if slices.Contains(c.Logins, fields[0]) {
			continue
		}
		if strings.HasPrefix(name, "etc/shadow") && len(fields) > 1 && strings.HasPrefix(fields[1], "$") {
			fields[1] = "!"
			if name == "etc/shadow" {
				out.warn("the password of %s is left out: everybody in the swarm can read a pack", fields[0])
			}
		}
		kept.WriteString(strings.Join(fields, ":") + "\n")
	}
	return kept.Bytes(), nil
}

func (o *ChangedFiles) warn(format string, args ...any) {
	switch {
	case len(o.Warnings) < maxWarnings:
		o.Warnings = append(o.Warnings, fmt.Sprintf(format, args...))
	case len(o.Warnings) == maxWarnings:
		o.Warnings = append(o.Warnings, "more is left out")
	}
}

const maxWarnings = 20
