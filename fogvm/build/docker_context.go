package build

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	contfs "github.com/containerd/continuity/fs"
	"github.com/tonistiigi/fsutil"

	"github.com/formthefog/formation/fogvm/build/buildplan"
	"github.com/formthefog/formation/internal/textfile"
)

// openDockerContext opens the context of a Dockerfile. The Dockerfile's own ignore file, such as
// Dockerfile.dockerignore, takes precedence over the context's.
func openDockerContext(o ImageOptions) (*buildContext, error) {
	c := &buildContext{warned: map[string]bool{}, ignore: ignoreRules(nil), ignoreName: dockerIgnoreFile}
	dir := o.Context
	names := []string{
		o.Dockerfile + dockerIgnoreFile, filepath.Join(dir, dockerIgnoreFile), filepath.Join(dir, ".containerignore"), filepath.Join(dir, ignoreFile),
	}
	if o.IgnoredBy != "" {
		names, c.ignoreName = nil, o.IgnoredBy
	}
	for _, name := range names {
		raw, err := readIgnoreFile(os.Open, name)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, err
		}
		if err := c.useIgnoreFile(name, raw, decodeLeniently); err != nil {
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

// checkSources returns the first missing or excluded path of the context that a step names.
func (c *buildContext) checkSources(n *buildplan.Node) error {
	for _, a := range n.Actions {
		if a.From != nil && a.From.Context && !strings.ContainsAny(a.Source, `*?[\`) {
			if err := c.checkSource(a.Source); err != nil {
				return fmt.Errorf("COPY %w", err)
			}
		}
	}
	for _, m := range n.Mounts() {
		if m.From != nil && m.From.Context {
			if err := c.checkSource(m.Source); err != nil {
				return fmt.Errorf("RUN --mount of %w", err)
			}
		}
	}
	return nil
}

// patternOf returns the pattern that matches all that an action may read from its source.
func patternOf(a buildplan.Action) string {
	if len(a.Include) != 1 {
		return a.Source
	}
	fixed, _, deep := strings.Cut(a.Include[0], "**") // COPY --parents; "**" may lead anywhere below
	if deep {
		fixed = path.Dir(fixed)
	}
	return path.Join(a.Source, fixed)
}

// contextUse is why a step reads the context.
type contextUse int

const (
	forMount contextUse = iota
	forCopy
	forPack // a copy of all that the pattern matches, by a step that becomes a layer
)

// walkSelection visits the paths that a relative pattern matches, and those that its links lead to.
func (c *buildContext) walkSelection(ctx context.Context, pattern string, use contextUse, visit func(name string) error) error {
	var filter fsutil.FilterOpt
	if pattern != "" {
		filter.FollowPaths = []string{pattern}
	}
	if c.docker != nil {
		filter.ExcludePatterns = c.docker.patterns
	}
	// A history has every credential that was ever committed, and its remote may have a token.
	visited, skipsGit := 0, use != forMount && !slices.Contains(strings.Split(pattern, "/"), gitDir)
	return fsutil.WalkDir(ctx, c.root.Name(), &filter, func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case visited == maxContextFiles:
			return fmt.Errorf("more than %d files; list in %s what the build does not need", maxContextFiles, c.ignoreName)
		case c.docker == nil && c.ignore.matchPathOrParent(name, d.IsDir()), skipsGit && slices.Contains(strings.Split(name, "/"), gitDir):
			if d.IsDir() {
				return fs.SkipDir
			}
			return nil
		case name == formfileName && pattern != formfileName && !d.IsDir():
			return nil // a change of MEM must not change the files
		case c.isFormOutput(name) && pattern != name && !d.IsDir():
			return nil // a first build or a backup must not change the next pack
		case d.Type().Type()&^(fs.ModeDir|fs.ModeSymlink) != 0: // the library's Type has permissions too
			c.addWarning("COPY leaves %s out: neither a file, a directory nor a symlink", name)
			return nil
		}
		visited++
		return visit(name)
	})
}

// decodeLeniently accepts any bytes, as Docker does, except those of UTF-16 without a byte-order mark. No pattern of
// such a file would match, and the pack would get all that it lists.
func decodeLeniently(raw []byte) (string, error) {
	text := textfile.Decode(raw)
	if strings.ContainsRune(text, 0) {
		return "", textfile.Check(text)
	}
	return text, nil
}
