// Package lockfile reads and writes Formfile.lock, which lists the packages that each INSTALL of a
// Formfile took from the archive.
//
// A parsed lock is safe to pass to apt: names and versions contain only the characters that Debian
// allows. Not guaranteed: that an archive has ever had these packages.
package lockfile

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/textfile"
)

// Suffix turns the name of a Formfile into the name of its lock.
const Suffix = ".lock"

// MaxBytes limits a lock. It has room for about 30,000 packages.
const MaxBytes = 4 << 20

// IsLockName reports whether a slash path is named like the lock of a Formfile, as Formfile.lock
// and worker.formfile.lock are.
func IsLockName(name string) bool {
	return strings.HasSuffix(name, Suffix) && strings.Contains(strings.ToLower(path.Base(name)), "formfile")
}

// Lock is the content of a lock file.
type Lock struct {
	Base     string    // identifies the files that the steps ran on, in hex
	Installs []Install // in the order of the Formfile
}

// Install is the result of one INSTALL.
type Install struct {
	Words    []string  `json:"words"`    // the packages that the Formfile names
	Resolved time.Time `json:"resolved"` // the day, in UTC, on which these were the newest versions
	Packages []Package `json:"packages"` // sorted by Compare
}

// Package is one .deb file.
type Package struct {
	Name    string `json:"name"`
	Version string `json:"version"`
	Arch    string `json:"arch"`
	SHA256  string `json:"sha256"` // hex
}

func (p Package) String() string { return p.Name + " " + p.Version + " " + p.Arch + " " + p.SHA256 }

// Compare orders packages by name and architecture.
func Compare(a, b Package) int { return strings.Compare(a.Name+" "+a.Arch, b.Name+" "+b.Arch) }

var (
	packageLine = regexp.MustCompile(`^[a-z0-9][a-z0-9+.-]* [A-Za-z0-9][A-Za-z0-9+.:~-]* [a-z0-9-]+ [0-9a-f]{64}$`)
	baseDigest  = regexp.MustCompile(`^[0-9a-f]{32,64}$`)
)

// Valid reports whether every field has the form that Debian allows.
func (p Package) Valid() bool { return packageLine.MatchString(p.String()) }

// Digest identifies the words and the packages. It ignores the day.
func (in Install) Digest() []byte {
	h := sha256.New()
	fmt.Fprintf(h, "INSTALL %s\n", strings.Join(in.Words, " "))
	for _, p := range in.Packages {
		fmt.Fprintln(h, p)
	}
	return h.Sum(nil)
}

const header = `# The packages that INSTALL took. form writes this file; commit it with the Formfile.
# To get the newest packages, build or ship with --no-cache.
format 1
`

// Format returns the text of the lock.
func (l *Lock) Format() []byte {
	text := fmt.Appendf(nil, "%sbase %s\n", header, l.Base)
	for _, in := range l.Installs {
		text = fmt.Appendf(text, "\nINSTALL %s\nresolved %s\n", strings.Join(in.Words, " "), in.Resolved.Format(time.DateOnly))
		for _, p := range in.Packages {
			text = fmt.Appendf(text, "package %s\n", p)
		}
	}
	return text
}

// Error is a mistake in a lock.
type Error struct {
	File string
	Line int
	Msg  string
}

func (e *Error) Error() string { return fmt.Sprintf("%s:%d: %s", e.File, e.Line, e.Msg) }

// Parse reads a lock. It fails with an *Error.
func Parse(name string, data []byte) (*Lock, error) {
	if len(data) > MaxBytes {
		return nil, &Error{name, 1, fmt.Sprintf("the file is larger than %d bytes", MaxBytes)}
	}
	text, err := textfile.Read(data)
	if e, ok := errors.AsType[*textfile.Error](err); ok {
		return nil, &Error{name, e.Line, e.Msg}
	} else if err != nil {
		return nil, &Error{name, 1, err.Error()}
	}
	var p parser
	for i, line := range strings.Split(text, "\n") {
		if words := strings.Fields(line); len(words) > 0 && !strings.HasPrefix(words[0], "#") {
			if err := p.addLine(words[0], words[1:]); err != nil {
				return nil, &Error{name, i + 1, err.Error()}
			}
		}
	}
	if p.last != "resolved" && p.last != "package" {
		return nil, &Error{name, strings.Count(text, "\n") + 1, "the file ends too early"}
	}
	return &p.lock, nil
}

type parser struct {
	lock Lock
	last string // the first word of the previous line
}

// follows lists the first words that may come after each first word.
var follows = map[string][]string{
	"": {"format"}, "format": {"base"}, "base": {"INSTALL"}, "INSTALL": {"resolved"},
	"resolved": {"package", "INSTALL"}, "package": {"package", "INSTALL"},
}

func (p *parser) addLine(key string, words []string) (err error) {
	if want := follows[p.last]; !slices.Contains(want, key) {
		return fmt.Errorf("expected %s, found %.40q", strings.Join(want, " or "), key)
	}
	p.last = key
	value, installs := strings.Join(words, " "), p.lock.Installs
	switch key {
	case "format":
		if value != "1" {
			return fmt.Errorf("format %.20q needs a newer version of form", value)
		}
	case "base":
		p.lock.Base = value
		if !baseDigest.MatchString(value) {
			return errors.New("the base is not a digest")
		}
	case "INSTALL":
		p.lock.Installs = append(installs, Install{Words: words})
	case "resolved":
		if installs[len(installs)-1].Resolved, err = time.Parse(time.DateOnly, value); err != nil {
			return errors.New("expected a day, such as 2026-12-27")
		}
	case "package":
		if !packageLine.MatchString(value) {
			return errors.New("expected a name, a version, an architecture and a SHA-256")
		}
		in, next := &installs[len(installs)-1], Package{words[0], words[1], words[2], words[3]}
		if n := len(in.Packages); n > 0 && Compare(in.Packages[n-1], next) >= 0 {
			return fmt.Errorf("%s is listed twice, or out of order", next.Name)
		}
		in.Packages = append(in.Packages, next)
	}
	return nil
}

// Resembles reports whether text is a lock, or was one before it was damaged.
func Resembles(text []byte) bool {
	_, err := Parse("", text)
	return err == nil || bytes.Contains(text, []byte("form writes this file"))
}
