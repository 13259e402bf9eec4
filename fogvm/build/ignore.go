package build

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/formthefog/formation/store/formfile"
)

// Bounds of a .formignore.
const (
	ignoreFile     = ".formignore"
	maxIgnoreBytes = 256 << 10
	maxIgnoreRules = 2000
)

// ignoreRules decide which paths COPY of a directory or a glob skips. The syntax is .gitignore's: a
// later line wins, ! re-includes, a trailing slash matches directories only, and any other slash
// anchors the pattern to the context. Nothing below an ignored directory can be re-included.
//
// go-git's matcher (v5.19.5 and v6.0.0-beta.2) does not fit. It applies a pattern for a directory to everything below
// that directory, so "!/app" brings back app/secret although a line excludes it, and git does not. Any other match
// would also change the CIDs of packs.
type ignoreRules []ignoreRule

type ignoreRule struct {
	re      *regexp.Regexp
	negate  bool
	dirOnly bool
}

func parseIgnore(src string) (ignoreRules, error) {
	if len(src) > maxIgnoreBytes {
		return nil, &ContextError{ignoreFile, formfile.Pos{Line: 1, Col: 1}, fmt.Sprintf("larger than %d bytes", maxIgnoreBytes)}
	}
	var rules ignoreRules
	for i, line := range strings.Split(strings.TrimPrefix(src, "\ufeff"), "\n") {
		line = strings.TrimSuffix(line, "\r")
		written := line
		if !strings.HasSuffix(line, `\ `) {
			line = strings.TrimRightFunc(line, unicode.IsSpace)
		}
		if line == "" || line[0] == '#' {
			continue
		}
		var r ignoreRule
		if line[0] == '!' {
			r.negate, line = true, line[1:]
		}
		if strings.HasSuffix(line, "/") {
			r.dirOnly, line = true, strings.TrimRight(line, "/")
		}
		anchored := strings.Contains(line, "/")
		line = strings.TrimPrefix(line, "/")
		if line == "" {
			continue
		}
		re, bad, err := globRegexp(line, anchored)
		if err != nil {
			at := strings.Index(written, line) + bad
			return nil, &ContextError{
				ignoreFile, formfile.Pos{Line: i + 1, Col: 1 + utf8.RuneCountInString(written[:at])}, fmt.Sprintf("malformed pattern %q: %v", line, err),
			}
		}
		r.re = re
		if rules = append(rules, r); len(rules) > maxIgnoreRules {
			return nil, &ContextError{ignoreFile, formfile.Pos{Line: i + 1, Col: 1}, fmt.Sprintf("more than %d patterns", maxIgnoreRules)}
		}
	}
	return rules, nil
}

// matchPath reports whether the slash-separated path itself is ignored. It does not check parents.
func (rs ignoreRules) matchPath(path string, isDir bool) bool {
	ignored := false
	for _, r := range rs {
		if (!r.dirOnly || isDir) && r.re.MatchString(path) {
			ignored = !r.negate
		}
	}
	return ignored
}

func (rs ignoreRules) matchPathOrParent(path string, isDir bool) bool {
	for i, c := range path {
		if c == '/' && rs.matchPath(path[:i], true) {
			return true
		}
	}
	return rs.matchPath(path, isDir)
}

// globRegexp translates a pattern to RE2, which matches in linear time. bad is an error's offset.
func globRegexp(pattern string, anchored bool) (re *regexp.Regexp, bad int, err error) {
	var b strings.Builder
	b.WriteString("^")
	if !anchored {
		b.WriteString("(?:.*/)?")
	}
	for i := 0; i < len(pattern); i++ {
		rest := pattern[i:]
		atStart := i == 0 || pattern[i-1] == '/'
		switch {
		case atStart && strings.HasPrefix(rest, "**/"):
			b.WriteString("(?:.*/)?")
			i += 2
		case atStart && rest == "**":
			b.WriteString(".+")
			i++
		case pattern[i] == '*':
			b.WriteString("[^/]*")
		case pattern[i] == '?':
			b.WriteString("[^/]")
		case pattern[i] == '\\' && i+1 < len(pattern):
			i++
			b.WriteString(regexp.QuoteMeta(pattern[i : i+1]))
		case pattern[i] == '[':
			end := strings.IndexByte(rest[1:], ']')
			if end < 1 {
				return nil, i, errors.New("this [ is not closed")
			}
			class := rest[1 : 1+end]
			neg := ""
			if class[0] == '!' || class[0] == '^' {
				neg, class = "^/", class[1:]
			}
			set := "[" + neg + strings.NewReplacer(`\`, `\\`, "[", `\[`, "^", `\^`).Replace(class) + "]"
			if _, err := regexp.Compile(set); err != nil {
				return nil, i, fmt.Errorf("%q is not a valid character class", rest[:2+end])
			}
			b.WriteString(set)
			i += 1 + end
		default:
			b.WriteString(regexp.QuoteMeta(pattern[i : i+1]))
		}
	}
	b.WriteString("$")
	re, err = regexp.Compile("(?s)" + b.String())
	return re, 0, err
}
