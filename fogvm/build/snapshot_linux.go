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

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/build/credential"
	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/store/formfile"
)

// selectFiles hashes the part of the context that a pattern matches, and the files that its
// links lead to. Steps get a copy of that part, so no folder of the user is ever mounted.
func (c *buildContext) selectFiles(ctx context.Context, pattern string, use contextUse) (*tree, error) {
	pattern, shipped := relativeSource(pattern), use == forPack
	var entries []copyEntry
	key, firstNames, capabilities := newKey("context"), map[fileID]string{}, map[string][]byte{}
	content := newSourceHash()
	err := c.walkSelection(ctx, pattern, use, func(name string) error {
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
	return &tree{
		id: key.hexSum(), content: content.h.Sum(nil), capabilities: capabilities,
		fill: func(ctx context.Context, dir string) error { return c.writeSnapshot(ctx, dir, entries) },
	}, nil
}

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
	default:
		if raw := st.Sys().(*syscall.Stat_t); raw.Nlink > 1 {
			id := fileID{raw.Dev, raw.Ino}
			if e.Link = firstNames[id]; e.Link == "" {
				firstNames[id] = name
			}
		}
		head, sum := &bounded.Head{Max: 1 << 10}, sha256.New()
		e.Size, err = c.copyContent(name, io.MultiWriter(sum, head))
		sum.Sum(e.Sum[:0])
		if shipped && credential.Is(name, head.Bytes) {
			c.warnCredential(name)
		}
		if first, _, _ := strings.Cut(string(head.Bytes), "\n"); shipped && strings.HasPrefix(first, "#!") && strings.HasSuffix(first, "sh\r") {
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
