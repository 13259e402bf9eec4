package build

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"github.com/formthefog/formation/internal/textfile"
	"github.com/formthefog/formation/store/formfile"
)

// dockerIgnoreFile counts where there is no .formignore.
const dockerIgnoreFile = ".dockerignore"

// An excluder says what COPY of a directory or a glob leaves out.
type excluder interface {
	match(path string, isDir bool) bool
	matchAny(path string, isDir bool) bool
}

// dockerRules are the patterns of a .dockerignore, matched by Docker's own code: they
// begin at the context's root, and ! takes back what is below an excluded directory.
type dockerRules struct {
	pm       *patternmatcher.PatternMatcher
	patterns []string
	// back are the patterns with !, as far as they are plain text.
	back []string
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
		// One by one first: the matcher does not say which pattern is wrong.
		if pm, err := patternmatcher.New([]string{p}); err != nil {
			return nil, bad(lineOf(text, p), "malformed pattern %q", p)
		} else if _, err := pm.MatchesOrParentMatches("x"); err != nil {
			return nil, bad(lineOf(text, p), "malformed pattern %q", p)
		}
		if b, ok := strings.CutPrefix(p, "!"); ok {
			if i := strings.IndexAny(b, `*?[\`); i >= 0 {
				b = b[:i]
			}
			r.back = append(r.back, b)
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

// match says whether the path is excluded, by a pattern for it or a directory above.
func (r *dockerRules) match(p string, _ bool) bool {
	out, err := r.pm.MatchesOrParentMatches(p)
	return err == nil && out // each pattern has matched something before
}

func (r *dockerRules) matchAny(p string, isDir bool) bool { return r.match(p, isDir) }

// mayHold says whether something below the excluded directory may be taken back.
func (r *dockerRules) mayHold(dir string) bool {
	return slices.ContainsFunc(r.back, func(b string) bool {
		return strings.HasPrefix(b, dir+"/") || strings.HasPrefix(dir+"/", b)
	})
}

// readIgnore reads the .formignore, else the .dockerignore.
func (c *buildContext) readIgnore() error {
	c.ignore = ignoreRules(nil)
	c.ignoreName = ignoreFile
	for _, name := range []string{ignoreFile, dockerIgnoreFile} {
		text, err := c.root.ReadFile(name)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("read %s: %w", name, err)
		}
		clean, err := textfile.Read(text)
		if at := (*textfile.Error)(nil); errors.As(err, &at) {
			return &ContextError{name, formfile.Pos{Line: at.Line, Col: at.Col}, at.Msg}
		}
		c.ignoreName = name
		if name == ignoreFile {
			c.ignore, err = parseIgnore(clean)
		} else {
			r, err := parseDockerIgnore(clean)
			if err != nil {
				return err
			}
			c.ignore, c.docker = r, r
		}
		return err
	}
	return nil
}

// partly says whether a directory that is left out has something that is not.
func (c *buildContext) partly(dir string) bool {
	return c.docker != nil && path.Base(dir) != gitDir && c.docker.match(dir, true) && c.docker.mayHold(dir)
}

// Excluder says, of a context, which paths COPY of a folder or a glob leaves out.
func Excluder(dir string) (func(path string, isDir bool) bool, error) {
	c, err := openContext(dir, formfileName)
	if err != nil {
		return nil, err
	}
	out := func(p string, isDir bool) bool { return c.ignore.matchAny(p, isDir) && !(isDir && c.partly(p)) }
	return out, c.close()
}

// leaveOut notes what the .dockerignore leaves out.
func (c *buildContext) leaveOut(p string) {
	if c.docker == nil || c.left[p] || path.Base(p) == gitDir || !c.docker.match(p, false) {
		return
	}
	if c.left[p] = true; len(c.left) <= 3 {
		c.leftFirst = append(c.leftFirst, p)
	}
}

// tellIgnored says that a file counts that was written for another tool.
func (c *buildContext) tellIgnored() {
	if len(c.left) == 0 {
		return
	}
	what := strings.Join(c.leftFirst, ", ")
	if n := len(c.left) - len(c.leftFirst); n > 0 {
		what += fmt.Sprintf(" and %d more", n)
	}
	c.warn("%s leaves out %s, as there is no %s", dockerIgnoreFile, what, ignoreFile)
}
