package build

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	contfs "github.com/containerd/continuity/fs"
	"github.com/tonistiigi/fsutil"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/textfile"
	"github.com/formthefog/formation/store/formfile"
)

// openDockerContext opens the context of a Dockerfile. The Dockerfile's own ignore file, such as
// Dockerfile.dockerignore, takes precedence over the context's.
func openDockerContext(dir, dockerfile string) (*buildContext, error) {
	c := &buildContext{warned: map[string]bool{}, ignore: ignoreRules(nil), ignoreName: dockerIgnoreFile}
	for _, name := range []string{dockerfile + dockerIgnoreFile, filepath.Join(dir, dockerIgnoreFile), filepath.Join(dir, ".containerignore"), filepath.Join(dir, ignoreFile)} {
		raw, err := os.ReadFile(name)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, err
		}
		text, err := textfile.Decode(raw)
		if at := (*textfile.Error)(nil); errors.As(err, &at) {
			return nil, &ContextError{name, formfile.Pos{Line: at.Line, Col: at.Col}, at.Msg}
		}
		if c.ignoreName = filepath.Base(name); c.ignoreName == ignoreFile {
			c.ignore, err = parseIgnore(text)
		} else {
			c.docker, err = parseDockerIgnore(text)
			c.ignore = c.docker
		}
		if bad := (*ContextError)(nil); errors.As(err, &bad) {
			bad.File = name
		}
		if err != nil {
			return nil, err
		}
		break
	}
	var err error
	if c.root, err = os.OpenRoot(dir); err != nil {
		return nil, fmt.Errorf("open context: %w", err)
	}
	return c, nil
}

// relativeSource is a path of the context without its leading slash; "" is the whole context.
func relativeSource(source string) string { return path.Clean("/" + source)[1:] }

func (c *buildContext) checkSource(source string) error {
	name := relativeSource(source)
	if name == "" {
		return nil
	}
	file, err := contfs.RootPath(c.root.Name(), name)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	st, err := os.Lstat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%s: no such file in the context", name)
	case err != nil:
		return fmt.Errorf("%s: %w", name, err)
	case c.ignore.matchPathOrParent(name, st.IsDir()) && !(c.docker != nil && st.IsDir() && c.docker.mayReinclude(name)):
		return fmt.Errorf("%s: it is excluded by %s", name, c.ignoreName)
	}
	return nil
}

// selectFiles hashes the part of the context that a pattern matches, and the files that its
// links lead to. Steps get a copy of that part, so no folder of the user is ever mounted.
func (c *buildContext) selectFiles(ctx context.Context, pattern string, shipped bool) (*tree, error) {
	pattern = relativeSource(pattern)
	var filter fsutil.FilterOpt
	if pattern != "" {
		filter.FollowPaths = []string{pattern}
	}
	if c.docker != nil {
		filter.ExcludePatterns = c.docker.patterns
	}
	var entries []copyEntry
	key, firstNames, capabilities := newKey("context"), map[fileID]string{}, map[string][]byte{}
	content := newSourceHash()
	err := fsutil.WalkDir(ctx, c.root.Name(), &filter, func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case len(entries) == maxContextFiles:
			return fmt.Errorf("more than %d files; list in %s what the build does not need", maxContextFiles, c.ignoreName)
		case c.docker == nil && c.ignore.matchPathOrParent(name, d.IsDir()):
			if d.IsDir() {
				return fs.SkipDir
			}
			return nil
		case name == formfileName && pattern != formfileName && !d.IsDir():
			return nil // a change of MEM must not change the files
		case c.isLock(name) && pattern != name && !d.IsDir():
			return nil // the first build writes it
		case d.Type().Type()&^(fs.ModeDir|fs.ModeSymlink) != 0: // the library's Type has permissions too
			c.addWarning("COPY leaves %s out: neither a file, a directory nor a symlink", name)
			return nil
		}
		e, err := c.hashEntry(name, shipped, firstNames)
		if err == nil && e.Type.IsRegular() {
			err = readCapabilities(c.root.Name(), name, capabilities)
		}
		if err != nil {
			return inputErrorf("%v", err) // not wrapped: the walk skips the rest of a folder on ErrNotExist
		}
		key.add(name, (e.Type | e.Perm).String(), e.Link, string(e.Sum[:]))
		content.add(name, (e.Type | normalPerm(e.Type|e.Perm)).String(), e.Link, string(e.Sum[:]))
		if value := capabilities[name]; value != nil {
			key.add("", string(value)) // no file is called ""
		}
		entries = append(entries, e)
		return nil
	})
	if ctx.Err() != nil {
		return nil, ctx.Err()
	} else if err != nil {
		return nil, inputErrorf("COPY cannot read the context: %v", err)
	}
	if shipped {
		c.warnIfLarge(&formfile.Copy{Sources: []string{path.Clean(pattern)}}, &copySet{entries: entries})
	}
	return &tree{id: key.hexSum(), content: content.h.Sum(nil), capabilities: capabilities, fill: func(ctx context.Context, dir string) error { return c.writeSnapshot(ctx, dir, entries) }}, nil
}

type fileID struct{ device, inode uint64 }

const capabilityAttribute = "security.capability"

// readCapabilities adds a file's capabilities to a map. It skips those that are valid only in
// another user namespace, which are longer.
func readCapabilities(dir, name string, into map[string][]byte) error {
	var value [20]byte
	n, err := unix.Lgetxattr(filepath.Join(dir, name), capabilityAttribute, value[:])
	if err == nil {
		into[name] = slices.Clone(value[:n])
	} else if ignoreErrno(err, unix.ENODATA, unix.EOPNOTSUPP, unix.ERANGE, unix.EOVERFLOW) != nil {
		return fmt.Errorf("read the capabilities of %s: %w", name, err)
	}
	return nil
}

func setCapabilities(dir string, values map[string][]byte) error {
	for name, value := range values {
		if err := unix.Lsetxattr(filepath.Join(dir, name), capabilityAttribute, value, 0); err != nil {
			return inputErrorf("the build cache cannot store the capabilities of %s: %v; remove them with setcap -r", name, err)
		}
	}
	return nil
}

// hashEntry records in firstNames the files that have several names.
func (c *buildContext) hashEntry(name string, shipped bool, firstNames map[fileID]string) (copyEntry, error) {
	st, err := c.root.Lstat(name)
	if err != nil {
		return copyEntry{}, err
	}
	e := copyEntry{From: name, Type: st.Mode().Type(), Perm: st.Mode() & (fs.ModePerm | fs.ModeSetuid | fs.ModeSetgid | fs.ModeSticky)}
	switch e.Type {
	case fs.ModeSymlink:
		e.Link, err = c.root.Readlink(name)
	case fs.ModeDir:
		if shipped && name == gitDir {
			c.addWarning("COPY includes the history in %s, and every member can read a pack: list it in %s", gitDir, c.ignoreName)
		}
	default:
		if raw := st.Sys().(*syscall.Stat_t); raw.Nlink > 1 {
			id := fileID{raw.Dev, raw.Ino}
			if e.Link = firstNames[id]; e.Link == "" {
				firstNames[id] = name
			}
		}
		head, sum := &headWriter{}, sha256.New()
		e.Size, err = c.copyContent(name, io.MultiWriter(sum, head))
		sum.Sum(e.Sum[:0])
		if shipped && looksLikeCredential(name, head.buf.Bytes()) {
			c.warnCredential(name)
		}
		if first, _, _ := strings.Cut(head.buf.String(), "\n"); shipped && strings.HasPrefix(first, "#!") && strings.HasSuffix(first, "sh\r") {
			c.addWarning("%s has Windows line endings, so its interpreter is not found: save it with LF line endings", name)
		}
	}
	return e, err
}

// writeSnapshot copies entries, parents first, into a folder. They belong to this user, who
// is root in the sandbox.
func (c *buildContext) writeSnapshot(ctx context.Context, dir string, entries []copyEntry) error {
	for _, e := range entries {
		if err := ctx.Err(); err != nil {
			return err
		}
		var err error
		switch to := filepath.Join(dir, e.From); e.Type {
		case fs.ModeDir:
			err = os.Mkdir(to, 0o700)
		case fs.ModeSymlink:
			err = os.Symlink(e.Link, to)
		default:
			if e.Link != "" {
				err = os.Link(filepath.Join(dir, e.Link), to)
			} else {
				err = c.copyEntry(e, to)
			}
		}
		if err != nil {
			return fmt.Errorf("COPY %s: %w", e.From, err)
		}
	}
	for _, e := range slices.Backward(entries) { // a folder may be read-only
		if e.Type != fs.ModeSymlink {
			if err := os.Chmod(filepath.Join(dir, e.From), e.Perm); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyEntry keeps the file's time: make and cargo compare it with the files of a cache mount.
// Times before Epoch are raised to it, or they would reach the layer.
func (c *buildContext) copyEntry(e copyEntry, to string) error {
	st, err := c.root.Stat(e.From)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	sum := sha256.New()
	_, err = c.copyContent(e.From, io.MultiWriter(f, sum))
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if [sha256.Size]byte(sum.Sum(nil)) != e.Sum {
		return errors.New("the file changed during the build")
	}
	modified := st.ModTime()
	if modified.Unix() <= Epoch {
		modified = time.Unix(Epoch+1, 0)
	}
	return os.Chtimes(to, modified, modified)
}
