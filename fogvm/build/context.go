package build

import (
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

	"github.com/formthefog/formation/fogvm/build/credential"
	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/internal/backupfile"
	"github.com/formthefog/formation/internal/bounded"
	"github.com/formthefog/formation/store/formfile"
)

const maxContextFiles = 500_000

const (
	formfileName = "Formfile"
	gitDir       = ".git"
)

// A buildContext is the directory that COPY reads. An os.Root keeps paths and symlinks inside it.
type buildContext struct {
	root        *os.Root
	ignore      excluder
	ignoreName  string       // the ignore file in use, or the default name
	docker      *dockerRules // the same as ignore, if it is from a .dockerignore
	formfile    string       // slash path in the context, "" if outside
	skipContent bool         // only find the files; do not hash them

	excluded      map[string]bool // paths that the .dockerignore excluded
	firstExcluded []string

	warned   map[string]bool
	warnings []string
}

func openContext(dir, formfileRel string) (*buildContext, error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, fmt.Errorf("open context: %w", err)
	}
	c := &buildContext{root: root, warned: map[string]bool{}, excluded: map[string]bool{}}
	if rel := path.Clean(filepath.ToSlash(formfileRel)); fs.ValidPath(rel) {
		c.formfile = rel
	}
	if err := c.readIgnore(); err != nil {
		return nil, errors.Join(err, root.Close())
	}
	return c, nil
}

func (c *buildContext) close() error { return c.root.Close() }

type copyEntry struct {
	From string      // slash path in the context
	To   string      // slash path below the destination; "" for the single file itself
	Type fs.FileMode // 0 (regular), fs.ModeDir or fs.ModeSymlink
	Perm fs.FileMode // 0755 or 0644; of a symlink 0777
	Size int64
	Sum  [32]byte // of a regular file
	Link string   // of a symlink; in a snapshot also the earlier entry that a file is a hard link to
	word int      // the index of its source in the COPY
}

// A copySet lists the entries of one COPY in a fixed order, parents first.
type copySet struct {
	entries []copyEntry
	// single is set if there is one regular file, which may take the name of
	// the destination; its entry's To is its base name.
	single bool
}

// isIncluded reports whether COPY of a directory or a glob includes the path. It skips the Formfile
// being built, the root's Formfile, locks, backups, .formignore and .git. They are not content, and
// their changes would defeat caching and reproducibility.
func (c *buildContext) isIncluded(p string, isDir bool) bool {
	return p != c.formfile && p != formfileName && p != ignoreFile && path.Base(p) != gitDir && (isDir || !c.isFormOutput(p)) && !c.ignore.matchPath(p, isDir)
}

// isFormOutput reports whether form writes the file: it is a backup, or the lock of this or another Formfile.
func (c *buildContext) isFormOutput(p string) bool {
	return lockfile.IsLockName(p) || c.formfile != "" && p == c.formfile+lockfile.Suffix || backupfile.Is(c.root.FS(), p)
}

// A wordError is a problem with one word of a COPY: a source or, after those, the destination.
type wordError struct {
	word int
	error
}

func (c *buildContext) resolveCopy(cp *formfile.Copy) (set *copySet, bad []wordError) {
	set = &copySet{}
	files := 0
	for i, src := range cp.Sources {
		before := len(set.entries)
		names, err := c.expandSource(src)
		for _, name := range names {
			isFile, aerr := c.addSource(set, name)
			err = errors.Join(err, aerr)
			if isFile {
				files++
			}
		}
		if err != nil {
			bad = append(bad, wordError{i, err})
		}
		for j := before; j < len(set.entries); j++ {
			set.entries[j].word = i
		}
	}
	set.single = files == 1 && len(set.entries) == 1
	if err := set.sortAndDedupe(); err != nil {
		bad = append(bad, *err)
	}
	c.warnIfLarge(cp, set)
	if err := set.checkRoot(cp.Dest, c.ignoreName); err != nil {
		bad = append(bad, wordError{len(cp.Sources), err})
	}
	return set, bad
}

// checkRoot rejects files that a COPY to / would put in a folder that is emptied at each start.
func (s *copySet) checkRoot(dest, ignoreName string) error {
	if dest != "/" {
		return nil // formfile.Parse has refused the rest
	}
	for _, e := range s.entries {
		to := "/" + e.To
		if d := formfile.Volatile(to); d != "" && d != to {
			return fmt.Errorf("COPY of %s to %s: %s is empty whenever the instance starts; list it in %s, or choose another destination", e.From, to, d, ignoreName)
		}
	}
	return nil
}

// sortAndDedupe sorts the entries and drops those that a later source replaces. It rejects a file
// at a path where another source has a directory.
func (s *copySet) sortAndDedupe() *wordError {
	slices.SortStableFunc(s.entries, func(a, b copyEntry) int { return strings.Compare(a.To, b.To) })
	out := s.entries[:0]
	for _, e := range s.entries {
		if n := len(out); n > 0 && out[n-1].To == e.To {
			if out[n-1].Type.IsDir() != e.Type.IsDir() {
				return &wordError{e.word, fmt.Errorf("%s and %s become the same path, and only one is a directory", out[n-1].From, e.From)}
			}
			out[n-1] = e
			continue
		}
		out = append(out, e)
	}
	s.entries = out
	return nil
}

func (c *buildContext) expandSource(src string) ([]string, error) {
	if !strings.ContainsAny(src, `*?[\`) {
		return []string{src}, c.checkNamed(src)
	}
	all, err := fs.Glob(c.root.FS(), src)
	if err != nil {
		return nil, fmt.Errorf("COPY %s: %w", src, err)
	}
	names := slices.DeleteFunc(all, func(n string) bool {
		return (!c.isIncluded(n, false) || c.ignore.matchPathOrParent(n, c.isDir(n))) && !c.isPartlyIncluded(n) || globEntersGit(src, n)
	})
	if _, err := c.root.Lstat(src); err == nil && len(names) == 0 {
		return []string{src}, c.checkNamed(src) // a name such as [id].js
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("COPY %s: nothing in the context matches", src)
	}
	return names, nil
}

func (c *buildContext) checkNamed(src string) error {
	if src == "." || !c.ignore.matchPathOrParent(src, c.isDir(src)) || c.isPartlyIncluded(src) {
		return nil
	}
	if c.docker != nil {
		return fmt.Errorf("COPY %s: it is excluded by %s, which applies because there is no %s", src, dockerIgnoreFile, ignoreFile)
	}
	return fmt.Errorf("COPY %s: it is excluded by %s", src, ignoreFile)
}

// globEntersGit reports whether the glob reached the path through a .git that it does not name.
func globEntersGit(glob, name string) bool {
	pattern := strings.Split(glob, "/")
	for i, part := range strings.Split(name, "/") {
		if part == gitDir && pattern[i] != gitDir {
			return true
		}
	}
	return false
}

func (c *buildContext) isDir(name string) bool {
	st, err := c.root.Stat(name)
	return err == nil && st.IsDir()
}

// addSource adds one path. It follows a directly named symlink, if that stays inside the context.
func (c *buildContext) addSource(set *copySet, name string) (isFile bool, err error) {
	st, err := c.root.Stat(name)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return false, fmt.Errorf("COPY %s: no such file in the context", name)
	case err != nil:
		if l, lerr := c.root.Lstat(name); lerr == nil && l.Mode()&fs.ModeSymlink != 0 {
			return false, fmt.Errorf("COPY %s: the symlink leaves the context or leads nowhere", name)
		}
		return false, fmt.Errorf("COPY %s: %w", name, err)
	case st.IsDir():
		return false, c.addTree(set, name, "")
	case !st.Mode().IsRegular():
		return false, fmt.Errorf("COPY %s: neither a file nor a directory", name)
	}
	return true, c.addFile(set, name, path.Base(name), st)
}

// addTree adds the content of dir, at the path to below the destination.
func (c *buildContext) addTree(set *copySet, dir, to string) error {
	d, err := c.root.Open(dir)
	if err != nil {
		return fmt.Errorf("COPY %s: %w", dir, err)
	}
	list, err := d.ReadDir(-1)
	if err := errors.Join(err, d.Close()); err != nil {
		return fmt.Errorf("COPY %s: %w", dir, err)
	}
	slices.SortFunc(list, func(a, b fs.DirEntry) int { return strings.Compare(a.Name(), b.Name()) })
	for _, e := range list {
		from, dest := path.Join(dir, e.Name()), path.Join(to, e.Name())
		out := !c.isIncluded(from, e.IsDir())
		if out && !(e.IsDir() && c.isPartlyIncluded(from)) {
			c.recordExcluded(from)
			continue
		}
		if len(set.entries) >= maxContextFiles {
			return fmt.Errorf("COPY %s: more than %d files", dir, maxContextFiles)
		}
		st, err := c.root.Lstat(from)
		if err != nil {
			return fmt.Errorf("COPY %s: %w", from, err)
		}
		switch mode := st.Mode(); {
		case mode.IsDir():
			at := len(set.entries)
			set.entries = append(set.entries, copyEntry{From: from, To: dest, Type: fs.ModeDir, Perm: normalPerm(mode)})
			err = c.addTree(set, from, dest)
			if out && len(set.entries) == at+1 {
				set.entries = set.entries[:at] // no ! pattern matched inside it
			}
		case mode.IsRegular():
			err = c.addFile(set, from, dest, st)
		case mode&fs.ModeSymlink != 0:
			link, lerr := c.root.Readlink(from)
			set.entries = append(set.entries, copyEntry{From: from, To: dest, Type: fs.ModeSymlink, Perm: 0o777, Link: link})
			err = lerr
		default:
			c.addWarning("COPY leaves %s out: neither a file, a directory nor a symlink", from)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// normalPerm keeps only the executable bit, as git does. The other bits depend on the umask of the
// checkout; --chmod sets them explicitly.
func normalPerm(m fs.FileMode) fs.FileMode {
	if m.IsDir() || m&0o100 != 0 {
		return 0o755
	}
	return 0o644
}

func (c *buildContext) addFile(set *copySet, from, to string, st fs.FileInfo) error {
	e := copyEntry{From: from, To: to, Perm: normalPerm(st.Mode())}
	if c.skipContent {
		f, err := c.root.Open(from)
		if err == nil {
			err = f.Close()
		}
		if err != nil {
			return fmt.Errorf("COPY %s: %w", from, err)
		}
		set.entries = append(set.entries, e)
		return nil
	}
	head := &bounded.Head{Max: 1 << 10}
	h := sha256.New()
	n, err := c.copyContent(from, io.MultiWriter(h, head))
	if err != nil {
		return fmt.Errorf("COPY %s: %w", from, err)
	}
	e.Size = n
	h.Sum(e.Sum[:0])
	set.entries = append(set.entries, e)
	c.warnIfSavedLink(from, n, string(head.Bytes))
	if credential.Is(from, head.Bytes) {
		c.warnCredential(from)
	}
	return nil
}

func (c *buildContext) warnCredential(name string) {
	c.addWarning("%s looks like a credential, and everybody who gets the pack can read it: use form secret set, or list it in %s", name, c.ignoreName)
}

// warnIfSavedLink warns about a symlink that was saved as a text file containing its target, as git
// on Windows and some archivers do.
func (c *buildContext) warnIfSavedLink(name string, size int64, text string) {
	if size > 255 || !strings.HasPrefix(text, "../") && !strings.HasPrefix(text, "./") || strings.ContainsAny(text, "\r\n") {
		return
	}
	if _, err := c.root.Lstat(path.Join(path.Dir(name), text)); err == nil {
		c.addWarning("%s looks like a link to %s that was saved as a text file, so its target is missing there in the pack: make it a link again, and COPY both",
			name, text)
	}
}

func (c *buildContext) copyContent(name string, w io.Writer) (n int64, err error) {
	f, err := c.root.Open(name)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return io.Copy(w, f)
}

func (c *buildContext) addWarning(format string, args ...any) {
	s := fmt.Sprintf(format, args...)
	if !c.warned[s] && len(c.warnings) < 100 {
		c.warned[s] = true
		c.warnings = append(c.warnings, s)
	}
}
