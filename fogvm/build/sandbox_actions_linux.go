package build

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strconv"
	"strings"

	contfs "github.com/containerd/continuity/fs"
	"github.com/klauspost/compress/zstd"
	"github.com/moby/go-archive"
	"github.com/moby/go-archive/compression"
	fscopy "github.com/tonistiigi/fsutil/copy"
	"github.com/ulikunitz/xz"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/build/buildplan"
)

// The only paths that a helper sees while it applies actions.
const (
	actionsDest   = "/.image"
	actionsSource = "/.source" // followed by the action's index
)

// serveActions does COPY, ADD and WORKDIR of a Dockerfile with BuildKit's own copier.
func serveActions(req *request) error {
	m, err := mountWritable(req.Stack, req.Work, req.Userns)
	if err != nil {
		return err
	}
	jail := m.path("jail")
	if err := bindDir(jail, jail); err != nil {
		return err
	}
	if err := bindDir(m.path("root"), jail+actionsDest); err != nil {
		return err
	}
	for i, a := range req.Actions {
		view, err := mountReadOnly(a.Stack, req.Userns)
		if err != nil {
			return err
		}
		if err := bindDir(view, jail+actionsSource+strconv.Itoa(i)); err != nil {
			return err
		}
	}
	if err := pivotRoot(jail); err != nil {
		return err
	}
	unix.Umask(0)
	for i, a := range req.Actions {
		from := actionsSource + strconv.Itoa(i)
		if err := applyAction(a.Action, from); errors.Is(err, unix.ENOSPC) {
			return errors.New("the disk of the build cache is full")
		} else if err != nil {
			return inputErrorf("%s", strings.NewReplacer(from, "", actionsDest, "").Replace(err.Error()))
		}
	}
	return nil
}

func applyAction(a buildplan.Action, from string) error {
	owner, err := findOwner(a.Owner)
	if err != nil {
		return err
	}
	info := fscopy.CopyInfo{
		ModeStr: a.ModeText, CopyDirContents: a.FolderContents, FollowLinks: a.FollowLinks, IncludePatterns: a.Include, ExcludePatterns: a.Exclude,
		XAttrErrorHandler: func(_, _, _ string, err error) error {
			return ignoreErrno(err, unix.EOPNOTSUPP, unix.EPERM, unix.ENODATA)
		},
	}
	if owner != nil {
		fscopy.WithChown(owner.UID, owner.GID)(&info)
	}
	if a.Mode >= 0 && a.ModeText == "" {
		info.Mode = &a.Mode
	}
	dest, err := contfs.RootPath(actionsDest, a.Dest)
	if err != nil {
		return err
	}
	switch a.Kind {
	case buildplan.MakeDir:
		_, err := fscopy.MkdirAll(dest, fs.FileMode(a.Mode).Perm(), info.Chown, nil)
		return err
	case buildplan.MakeFile:
		return os.WriteFile(dest, a.Content, fs.FileMode(a.Mode).Perm())
	}
	names := []string{path.Clean("/" + a.Source)}
	if a.Wildcards {
		if names, err = fscopy.ResolveWildcards(from, names[0], a.FollowLinks); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	for _, name := range a.Required {
		if _, _, err := findSource(from, name); err != nil {
			return err
		}
	}
	for _, name := range names {
		file, st, err := findSource(from, name)
		if err != nil {
			return err
		}
		if a.Unpack && st.Mode().IsRegular() && isArchive(file) {
			if _, err = fscopy.MkdirAll(dest, 0o755, info.Chown, nil); err == nil {
				err = unpackArchive(file, dest, owner)
			}
		} else {
			err = fscopy.Copy(context.Background(), from, name, actionsDest, a.Dest, fscopy.WithCopyInfo(info))
		}
		if err != nil {
			return fmt.Errorf("cannot copy %s to %s: %w", name, a.Dest, err)
		}
	}
	return nil
}

func findSource(root, name string) (string, fs.FileInfo, error) {
	file, err := contfs.RootPath(root, name)
	if err != nil {
		return "", nil, err
	}
	st, err := os.Lstat(file)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%s does not exist in the stage, image or folder that this line copies from", name)
	}
	return file, st, err
}

// findOwner looks up "user:group" in the image. It returns nil for "".
func findOwner(spec string) (*archive.ChownOpts, error) {
	if spec == "" {
		return nil, nil
	}
	known, err := accountsIn(actionsDest)
	if err != nil {
		return nil, err
	}
	uid, gid, err := known.resolveOwner("", spec, accounts{})
	if unknown, ok := errors.AsType[*unknownOwner](err); ok {
		kind := "user"
		if unknown.group {
			kind = "group"
		}
		return nil, fmt.Errorf("the image has no %s %s; create the %s before this line, or use a numeric ID", kind, unknown.name, kind)
	}
	return &archive.ChownOpts{UID: uid, GID: gid}, err
}

// readArchive calls use with the decompressed content of a file. It avoids the library's
// decompression, which starts programs, and here would start those of the image.
func readArchive(file string, use func(io.Reader) error) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	head, err := io.ReadAll(io.LimitReader(f, 16))
	if err != nil {
		return err
	}
	var r io.Reader = bufio.NewReader(io.MultiReader(bytes.NewReader(head), f))
	switch compression.Detect(head) {
	case compression.Gzip:
		r, err = gzip.NewReader(r)
	case compression.Bzip2:
		r = bzip2.NewReader(r)
	case compression.Xz:
		r, err = xz.NewReader(r)
	case compression.Zstd:
		r, err = zstd.NewReader(r, zstd.WithDecoderConcurrency(1))
	}
	if err != nil {
		return err
	}
	return use(r)
}

// isArchive checks the content, as Docker does. ADD copies any other file unchanged.
func isArchive(file string) bool {
	return readArchive(file, func(r io.Reader) error {
		_, err := tar.NewReader(r).Next()
		return err
	}) == nil
}

// unpackArchive chroots to dest while it unpacks, so that no link in the archive leads outside.
func unpackArchive(file, dest string, owner *archive.ChownOpts) error {
	return readArchive(file, func(r io.Reader) error {
		back, err := os.Open("/")
		if err != nil {
			return err
		}
		defer back.Close()
		// The library looks for the target of a hard link in the working directory.
		if err := os.Chdir(dest); err != nil {
			return err
		}
		if err := unix.Chroot("."); err != nil {
			return err
		}
		// InUserNS skips devices.
		err = archive.UntarUncompressed(r, "/", &archive.TarOptions{ChownOpts: owner, BestEffortXattrs: true, InUserNS: true})
		return errors.Join(err, back.Chdir(), unix.Chroot("."))
	})
}
