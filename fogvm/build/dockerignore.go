package build

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"github.com/formthefog/formation/internal/textfile"
	"github.com/formthefog/formation/store/formfile"
)

// dockerIgnoreFile applies if there is no .formignore.
const dockerIgnoreFile = ".dockerignore"

// An excluder decides which paths COPY of a directory or a glob skips.
type excluder interface {
	matchPath(path string, isDir bool) bool
	matchPathOrParent(path string, isDir bool) bool
}

// dockerRules are the patterns of a .dockerignore, matched by Docker's own code. They are anchored
// at the context's root, and ! can re-include a path below an excluded directory.
type dockerRules struct {
	pm       *patternmatcher.PatternMatcher
	patterns []string
	// reincluded has the literal prefixes of the patterns with !.
	reincluded []string
}

func parseDockerIgnore(text string) (*dockerRules, error) {
	bad := func(line int, format string, args ...any) error {
		return &ContextError{dockerIgnoreFile, formfile.Pos{Line: line, Col: 1}, fmt.Sprintf(format, args...)}
	}
	if len(text) > maxIgnoreBytes {
		return nil, bad(1, "larger than %d bytes", maxIgnoreBytes)
	}
	patterns, err := ignorefile.ReadAll(strings.NewReader(text))
	if err != nil {
		return nil, bad(1, "%v", err)
	}
	if len(patterns) > maxIgnoreRules {
		return nil, bad(1, "more than %d patterns", maxIgnoreRules)
	}
	r := &dockerRules{patterns: patterns}
	for _, p := range patterns {
		// Check each pattern alone, because the matcher does not report which one is malformed.
		if pm, err := patternmatcher.New([]string{p}); err != nil {
			return nil, bad(lineOf(text, p), "malformed pattern %q", p)
		} else if _, err := pm.MatchesOrParentMatches("x"); err != nil {
			return nil, bad(lineOf(text, p), "malformed pattern %q", p)
		}
		if b, ok := strings.CutPrefix(p, "!"); ok {
			if i := strings.IndexAny(b, `*?[\`); i >= 0 {
				b = b[:i]
			}
			r.reincluded = append(r.reincluded, b)
		}
	}
	r.pm, err = patternmatcher.New(patterns)
	return r, err
}

func lineOf(text, pattern string) int {
	for i, l := range strings.Split(text, "\n") {
		if strings.Contains(l, strings.TrimPrefix(pattern, "!")) {
			return i + 1
		}
	}
	return 1
}

// matchPath reports whether a pattern excludes the path or a directory above it.
func (r *dockerRules) matchPath(p string, _ bool) bool {
	out, err := r.pm.MatchesOrParentMatches(p)
	return err == nil && out // parseDockerIgnore has checked each pattern
}

func (r *dockerRules) matchPathOrParent(p string, isDir bool) bool { return r.matchPath(p, isDir) }

// mayReinclude reports whether a ! pattern may match below the excluded directory.
func (r *dockerRules) mayReinclude(dir string) bool {
	return slices.ContainsFunc(r.reincluded, func(b string) bool {
		return strings.HasPrefix(b, dir+"/") || strings.HasPrefix(dir+"/", b)
	})
}

func (c *buildContext) readIgnore() error {
	c.ignore = ignoreRules(nil)
	c.ignoreName = ignoreFile
	for _, name := range []string{ignoreFile, dockerIgnoreFile} {
		text, err := readIgnoreFile(c.root.Open, name)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		return c.useIgnoreFile(name, text, textfile.Read)
	}
	return nil
}

// readIgnoreFile reads no more than the limit allows, even in UTF-16.
func readIgnoreFile(open func(string) (*os.File, error), name string) ([]byte, error) {
	f, err := open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	const most = 2*maxIgnoreBytes + 2
	raw, err := io.ReadAll(io.LimitReader(f, most+1))
	if len(raw) > most {
		return nil, &ContextError{name, formfile.Pos{Line: 1, Col: 1}, fmt.Sprintf("larger than %d bytes", maxIgnoreBytes)}
	}
	return raw, err
}

// useIgnoreFile applies the content of an ignore file. Only a .formignore has the syntax of .gitignore.
func (c *buildContext) useIgnoreFile(name string, raw []byte, decode func([]byte) (string, error)) error {
	text, err := decode(raw)
	if at, ok := errors.AsType[*textfile.Error](err); ok {
		return &ContextError{name, formfile.Pos{Line: at.Line, Col: at.Col}, at.Msg}
	}
	if c.ignoreName = filepath.Base(name); c.ignoreName == ignoreFile {
		c.ignore, err = parseIgnore(text)
	} else {
		c.docker, err = parseDockerIgnore(text)
		c.ignore = c.docker
	}
	if bad, ok := errors.AsType[*ContextError](err); ok {
		bad.File = name
	}
	return err
}

func (c *buildContext) isPartlyIncluded(dir string) bool {
	return c.docker != nil && path.Base(dir) != gitDir && c.docker.matchPath(dir, true) && c.docker.mayReinclude(dir)
}

// Excluder returns a test for the paths of a context that COPY of a folder or a glob skips.
func Excluder(dir string) (func(path string, isDir bool) bool, error) {
	c, err := openContext(dir, formfileName)
	if err != nil {
		return nil, err
	}
	out := func(p string, isDir bool) bool {
		return c.ignore.matchPathOrParent(p, isDir) && !(isDir && c.isPartlyIncluded(p))
	}
	return out, c.close()
}

func (c *buildContext) recordExcluded(p string) {
	if c.docker == nil || c.excluded[p] || path.Base(p) == gitDir || !c.docker.matchPath(p, false) {
		return
	}
	if c.excluded[p] = true; len(c.excluded) <= 3 {
		c.firstExcluded = append(c.firstExcluded, p)
	}
}

// warnDockerIgnore warns that a .dockerignore, written for another tool, has excluded files.
func (c *buildContext) warnDockerIgnore() {
	if len(c.excluded) == 0 {
		return
	}
	what := strings.Join(c.firstExcluded, ", ")
	if n := len(c.excluded) - len(c.firstExcluded); n > 0 {
		what += fmt.Sprintf(" and %d more", n)
	}
	c.addWarning("%s leaves out %s, as there is no %s", dockerIgnoreFile, what, ignoreFile)
}
