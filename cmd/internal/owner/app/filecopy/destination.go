package filecopy

import (
	"archive/tar"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// destination receives a guest's archive. It takes no name on trust: the user's paths choose the
// target, and every further entry must be new, in a folder that the same archive has made.
type destination struct {
	root       *os.Root
	target     string // in root; "." is root itself
	stage      string // the temporary folder, in root
	wantFolder error  // if set, the source must be a folder

	entries []entry         // in the archive's order, so a folder precedes its content
	types   map[string]byte // of the entries, by name
}

// entry is a file, folder or link. Its name is relative to the source, which is ".".
type entry struct {
	name     string
	mode     fs.FileMode
	modified time.Time
}

func openDestination(local, remote string) (*destination, error) {
	d := &destination{stage: ".form-cp-" + rand.Text(), types: map[string]byte{}}
	if namesContent(remote) || strings.HasSuffix(remote, "/") {
		d.wantFolder = errors.New("the guest sent a file instead of a folder")
	}
	folder := local
	switch info, err := os.Stat(local); {
	case err == nil && info.IsDir() && namesContent(remote):
		d.target = "."
	case err == nil && info.IsDir():
		d.target = path.Base(remote)
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return nil, usererr.Errorf(api.ExitUsage, "%w", err)
	default:
		bare := strings.TrimRight(strings.TrimSuffix(local, "/."), "/")
		folder, d.target = filepath.Split(bare)
		if bare != local {
			d.wantFolder = usererr.Errorf(api.ExitNotFound, "there is no folder %s on this machine", local).Hint("mkdir -p %s", local)
		}
		folder += "."
	}
	// Receive inside an existing folder, which may be a file system of its own.
	if info, err := os.Lstat(folder + "/" + d.target); err == nil && info.IsDir() {
		folder, d.target = folder+"/"+d.target, "."
	}
	var err error
	if d.root, err = os.OpenRoot(folder); errors.Is(err, fs.ErrNotExist) {
		return nil, usererr.Errorf(api.ExitNotFound, "there is no folder %s on this machine", filepath.Clean(folder)).Hint("mkdir -p %s", filepath.Clean(folder))
	} else if err != nil {
		return nil, err
	}
	if err := d.root.Mkdir(d.stage, 0o700); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot write to %s: %w", filepath.Clean(folder), errors.Unwrap(err)), d.root.Close())
	}
	return d, nil
}

func (d *destination) close() error { return errors.Join(d.root.RemoveAll(d.stage), d.root.Close()) }

func (d *destination) stagedPath(name string) string { return path.Join(d.stage, dataName, name) }

// receive unpacks an archive into the temporary folder, and reads in to its end.
func (d *destination) receive(ctx context.Context, in io.Reader, m *meter) error {
	prefix := "" // the name of the first entry
	for r := tar.NewReader(in); ; {
		h, err := r.Next()
		if err == io.EOF && prefix != "" {
			_, err = io.CopyN(io.Discard, in, 1<<20) // tar pads its output
			if err == io.EOF {
				return nil
			}
		}
		if err != nil || h == nil {
			return errors.Join(errors.New("the guest did not send a valid archive"), ignoreEOF(err))
		}
		if prefix == "" {
			prefix = path.Clean(h.Name)
			if h.Typeflag != tar.TypeDir && d.wantFolder != nil {
				return d.wantFolder
			}
		}
		name, ok := nameBelow(prefix, h.Name)
		if !ok || d.types[name] != 0 || name != "." && d.types[path.Dir(name)] != tar.TypeDir {
			return fmt.Errorf("the guest sent %.200q, which does not belong to the copy", h.Name)
		}
		if !slices.Contains([]byte{tar.TypeDir, tar.TypeReg, tar.TypeSymlink, tar.TypeLink}, h.Typeflag) {
			if name == "." {
				return usererr.Errorf(api.ExitUsage, "the source is not a file, a folder or a link")
			}
			warnLeftOut(ctx, h.Name)
			continue
		}
		if err := d.stageEntry(name, prefix, h, io.TeeReader(r, m)); err != nil {
			return fmt.Errorf("receive %.200q: %w", h.Name, withoutPath(err))
		}
		m.Files++
	}
}

func ignoreEOF(err error) error {
	if err == io.EOF {
		return nil
	}
	return err
}

// withoutPath removes the path from an error, because a guest has chosen its characters.
func withoutPath(err error) error {
	switch e := err.(type) {
	case *fs.PathError:
		return e.Err
	case *os.LinkError:
		return e.Err
	}
	return err
}

// nameBelow returns an entry's name relative to the first entry.
func nameBelow(first, name string) (string, bool) {
	name, ok := path.Clean(name), true
	if name == first {
		return ".", true
	}
	if first != "." {
		name, ok = strings.CutPrefix(name, first+"/")
	}
	return name, ok && filepath.IsLocal(name)
}

// stageEntry never sets a special mode bit such as set-user-ID, and the user owns what it creates.
func (d *destination) stageEntry(name, prefix string, h *tar.Header, content io.Reader) error {
	e, file := entry{name, fs.FileMode(h.Mode).Perm(), h.ModTime}, d.stagedPath(name)
	var err error
	switch d.types[name] = h.Typeflag; h.Typeflag {
	case tar.TypeDir:
		e.mode |= fs.ModeDir
		err = d.root.Mkdir(file, 0o700)
	case tar.TypeSymlink:
		e.mode |= fs.ModeSymlink
		err = d.root.Symlink(h.Linkname, file)
	case tar.TypeLink:
		other, ok := nameBelow(prefix, h.Linkname)
		if !ok || d.types[other] != tar.TypeReg && d.types[other] != tar.TypeSymlink {
			return errors.New("it is a hard link to a file outside the copy")
		}
		err = d.root.Link(d.stagedPath(other), file)
	default:
		var f *os.File
		if f, err = d.root.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
			return err
		}
		_, err = io.Copy(f, content)
		if err = cmp.Or(err, f.Close()); err == nil {
			err = d.setAttributes(file, e)
		}
	}
	d.entries = append(d.entries, e)
	return err
}

func (d *destination) setAttributes(file string, e entry) error {
	return cmp.Or(d.root.Chtimes(file, time.Time{}, e.modified), d.root.Chmod(file, e.mode.Perm()))
}

// commit moves the files into place. Existing folders keep their mode.
func (d *destination) commit() error {
	merged := map[string]bool{} // folders that exist already
	var moves []string
	for _, e := range d.entries {
		if e.name != "." && !merged[path.Dir(e.name)] {
			continue // it moves with its folder
		}
		var err error
		if merged[e.name], err = d.checkTarget(e); err != nil {
			return err
		}
		if !merged[e.name] {
			moves = append(moves, e.name)
		}
	}
	for _, name := range moves {
		if err := d.root.Rename(d.stagedPath(name), path.Join(d.target, name)); err != nil {
			return fmt.Errorf("write %q: %w", d.shownPath(name), withoutPath(err))
		}
	}
	for _, e := range slices.Backward(d.entries) {
		if e.mode.IsDir() && !merged[e.name] {
			if err := d.setAttributes(path.Join(d.target, e.name), e); err != nil {
				return fmt.Errorf("write %q: %w", d.shownPath(e.name), withoutPath(err))
			}
		}
	}
	return nil
}

func (d *destination) shownPath(name string) string {
	return filepath.Join(d.root.Name(), d.target, name)
}

// checkTarget fails if e cannot replace what is in its place. It never follows a link, which an
// earlier copy may have brought.
func (d *destination) checkTarget(e entry) (merge bool, err error) {
	old, err := d.root.Lstat(path.Join(d.target, e.name))
	problem := ""
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("write %q: %w", d.shownPath(e.name), withoutPath(err))
	case old.IsDir() && e.mode.IsDir():
		return true, nil
	case e.mode.IsDir():
		problem = "is not a folder, so a folder cannot replace it"
	case old.Mode()&fs.ModeSymlink != 0 && e.name == "." && e.mode.IsRegular():
		problem = "is a link, and form does not write through links"
	case old.IsDir() || !isCopied(old.Mode()):
		problem = "is not a regular file, so a file cannot replace it"
	default:
		return false, nil
	}
	return false, usererr.Errorf(api.ExitUsage, "%q %s; nothing was copied", d.shownPath(e.name), problem).Hint("remove it, or name another destination")
}
