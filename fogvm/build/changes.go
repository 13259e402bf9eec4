package build

import (
	"archive/tar"
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// maxAccountFile limits /etc/passwd and related files, which are read into memory.
const maxAccountFile = 4 << 20

// Changes selects which of a VM's changes become a layer.
type Changes struct {
	// Logins are accounts that the guest creates at each start. They are left out of the layer.
	Logins []string
	// IsGuestFile reports whether the guest itself writes a file at each start. Such files are left out.
	IsGuestFile func(name string) bool
	// OnGuestFile, if not nil, gets the content of each such file that is among the changes.
	OnGuestFile func(name string, content []byte)
	// Private, if not nil, collects the files that look like credentials. They are left out.
	Private *PrivateFiles
	// OnFile, if not nil, is called for each file that becomes part of the layer.
	OnFile func(name string, size int64, deleted bool)
	// Committed are the images of the layers that earlier commits have made, the topmost first. The files that they
	// have already are left out.
	Committed []string

	cacheDir string // as in Options
}

// ChangedFiles summarises the changes that went into a layer.
type ChangedFiles struct {
	Files, Deleted int
	Bytes          int64
	Warnings       []string
	Contents       []guestwire.PackFile // of the regular files and symbolic links
}

// accountFiles are the files whose lines begin with an account name.
var accountFiles = []string{
	"etc/passwd", "etc/shadow", "etc/group", "etc/gshadow", "etc/passwd-", "etc/shadow-", "etc/group-", "etc/gshadow-", "etc/subuid", "etc/subgid",
}

// Summarize summarises the changes without writing a layer.
func (c Changes) Summarize(changes io.Reader) (ChangedFiles, error) {
	return c.writeLayerTar(io.Discard, changes)
}

// writeLayerTar converts a tar stream of an overlay's changes to the tar stream of a layer.
func (c Changes) writeLayerTar(w io.Writer, r io.Reader) (out ChangedFiles, err error) {
	committed, err := readCommitted(c.Committed)
	if err != nil {
		return out, err
	}
	all := w
	var spool *os.File // only the last entry tells what a folder or a hard link needs
	if len(committed) > 0 && w != io.Discard {
		if spool, err = CreateScratch(c.cacheDir); err != nil {
			return out, err
		}
		defer func() { err = errors.Join(err, spool.Close(), os.Remove(spool.Name())) }()
		all = spool
	}
	var entries []*layerEntry
	if out, err = c.convert(all, r, func(e *layerEntry) { entries = append(entries, e) }); err != nil {
		return out, err
	}
	omitCommitted(entries, committed)
	for _, e := range entries {
		if !e.isOmitted && !e.isDir() {
			c.count(e, &out)
		}
	}
	if spool == nil {
		return out, nil
	}
	if _, err := spool.Seek(0, io.SeekStart); err != nil {
		return out, err
	}
	return out, copyEntries(w, bufio.NewReader(spool), entries)
}

func (c Changes) count(e *layerEntry, out *ChangedFiles) {
	switch e.Typeflag {
	case tar.TypeReg, tar.TypeSymlink:
		out.Files, out.Bytes = out.Files+1, out.Bytes+e.Size
		out.Contents = append(out.Contents, guestwire.PackFile{Path: e.path(), Size: e.Size, Digest: e.digest})
	case tar.TypeChar:
		out.Deleted++
	}
	if c.OnFile != nil {
		c.OnFile(e.path(), e.Size, e.Typeflag == tar.TypeChar)
	}
}

// convert writes and visits each change that a layer may have. It returns only warnings. The names come from the guest,
// so it rejects any that lead outside the layer.
func (c Changes) convert(w io.Writer, r io.Reader, visit func(*layerEntry)) (out ChangedFiles, err error) {
	in, to := tar.NewReader(r), tar.NewWriter(w)
	left := map[string]bool{} // skipped files, which hard links may refer to
	for {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			_, err := io.Copy(io.Discard, r) // drain the padding, so that the writer succeeds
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
			return out, fmt.Errorf("the changes name %q, which is outside the VM", h.Name)
		}
		if h.Typeflag != tar.TypeDir && (c.IsGuestFile != nil && c.IsGuestFile("/"+name)) {
			left[name] = true
			if c.OnGuestFile != nil {
				content, err := io.ReadAll(io.LimitReader(in, maxAccountFile))
				if err != nil {
					return out, fmt.Errorf("/%s: %w", name, err)
				}
				c.OnGuestFile("/"+name, content)
			}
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
			// A layer cannot store an ACL, and the mode's group bits contain the ACL's mask.
			n.Mode = withoutACL(n.Mode, acl)
			out.addWarning("/%s loses its access control list (setfacl), which a pack cannot store", name)
		}
		if c.Private != nil {
			if h.Typeflag == tar.TypeLink {
				n.Linkname = path.Clean(h.Linkname)
			}
			var taken bool
			if taken, body, err = c.Private.take(n, body, &out); err != nil {
				return out, fmt.Errorf("%q: %w", "/"+name, err)
			} else if taken {
				continue
			}
		}
		switch h.Typeflag {
		case tar.TypeReg:
			if slices.Contains(accountFiles, name) {
				text, err := c.filterAccountFile(name, h.Size, body, &out)
				if err != nil {
					return out, err
				}
				n.Size, body = int64(len(text)), bytes.NewReader(text)
			}
		case tar.TypeDir:
			n.Name += "/"
		case tar.TypeSymlink:
			n.Linkname = h.Linkname
			n = squashfs.KeepLinkTarget(n)
		case tar.TypeLink:
			n.Linkname, n.PAXRecords = path.Clean(h.Linkname), nil
			if left[n.Linkname] {
				out.addWarning("/%s is a hard link to /%s and is left out with it", name, n.Linkname)
				continue
			}
		case tar.TypeFifo:
		case tar.TypeChar:
			if h.Devmajor != 0 || h.Devminor != 0 { // else an overlay whiteout
				out.addWarning("/%s is a device and is left out", name)
				continue
			}
		default:
			out.addWarning("/%s is neither a file nor a folder and is left out", name)
			continue
		}
		e := &layerEntry{Header: n}
		if err = to.WriteHeader(n); err == nil && n.Typeflag == tar.TypeReg {
			e.digest, err = guestwire.DigestOfContent(func(sum io.Writer) (int64, error) { return io.Copy(io.MultiWriter(to, sum), body) })
		} else if n.Typeflag == tar.TypeSymlink {
			e.digest = guestwire.DigestOfLink(n.Linkname)
		}
		if err != nil {
			return out, fmt.Errorf("/%s: %w", name, err)
		}
		visit(e)
	}
}

// keepXattr accepts the attributes of the files themselves, and the mark of an opaque folder.
func keepXattr(name string) bool {
	return name == "security.capability" || name == "trusted.overlay.opaque" || strings.HasPrefix(name, "user.") && !strings.HasPrefix(name, "user.overlay.")
}

// withoutACL replaces the group bits of mode with the group's permissions in a textual ACL.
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
		break // later entries are the defaults for new files
	}
	return mode
}

// filterAccountFile removes c.Logins and all password hashes, because a pack may be published.
func (c Changes) filterAccountFile(name string, size int64, r io.Reader, out *ChangedFiles) ([]byte, error) {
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
				out.addWarning("the password of %s is left out, because everybody who gets the pack could read its hash", fields[0])
			}
		}
		kept.WriteString(strings.Join(fields, ":") + "\n")
	}
	return kept.Bytes(), nil
}

func (o *ChangedFiles) addWarning(format string, args ...any) {
	switch {
	case len(o.Warnings) < maxWarnings:
		o.Warnings = append(o.Warnings, fmt.Sprintf(format, args...))
	case len(o.Warnings) == maxWarnings:
		o.Warnings = append(o.Warnings, "further warnings are not shown")
	}
}

const maxWarnings = 20
