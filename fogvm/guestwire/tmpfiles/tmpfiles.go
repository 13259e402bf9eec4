// Package tmpfiles reads which folders, links and files Debian packages expect in the folders that
// are empty at each boot. The sources are tmpfiles.d(5) and the RuntimeDirectory= of services.
//
// Guarantees: a malformed line is reported and skipped, and the other lines still apply. Every path
// is absolute, clean, and below one of Roots.
//
// The rest of the format is silently ignored: lines that change, copy or remove files, paths
// elsewhere on the disk, and paths that only a running systemd has.
package tmpfiles

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
)

// Roots are the folders that are empty at each start.
var Roots = []string{"/run", "/tmp"}

// A Kind is the file type of an Item.
type Kind byte

// The kinds.
const (
	Dir  Kind = 'd'
	File Kind = 'f'
	Link Kind = 'L'
)

// An Item is one folder, file or link to create.
type Item struct {
	Kind    Kind
	Path    string
	Replace bool         // overwrite an existing file's text, or the entry at a link's path
	Mode    *fs.FileMode // nil: unchanged; 0755 for a new folder, 0644 for a new file
	User    string       // a name or a number; "": unchanged
	Group   string       // as User
	Text    string       // of a file
	Target  string       // of a link
	Source  string       // FILE:LINE, or the service

	LoginGroup bool // an empty Group means the login group of User
}

// Specifiers maps X to the text that %X stands for.
type Specifiers map[byte]string

var fixedSpecifiers = Specifiers{
	'%': "%", 'C': "/var/cache", 'g': "root", 'G': "0", 'h': "/root", 'L': "/var/log",
	'S': "/var/lib", 't': "/run", 'T': "/tmp", 'u': "root", 'U': "0", 'V': "/var/tmp",
}

// rootAliases are Debian's links into Roots.
var rootAliases = [][2]string{{"/var/run", "/run"}, {"/var/lock", "/run/lock"}}

// systemdPaths signal that systemd is running, and that logins are not allowed yet. Without
// systemd, the first would mislead programs and the second would block all logins.
var systemdPaths = []string{"/run/systemd", "/run/nologin"}

// Parse returns the items of one file in order, and an error for each malformed line. name is the
// file's name in errors and items.
func Parse(name, text string, machine Specifiers) (items []Item, bad []error) {
	n := 0
	for line := range strings.SplitSeq(text, "\n") {
		n++
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		source := fmt.Sprintf("%s:%d", name, n)
		item, err := parseLine(line, machine)
		if err != nil {
			bad = append(bad, fmt.Errorf("%s: %w; the line is left out", source, err))
		} else if item != nil {
			item.Source = source
			items = append(items, *item)
		}
	}
	return items, bad
}

// Line types: those that create an item, and those that are ignored.
const (
	folderTypes    = "dDvqQ"
	supportedTypes = folderTypes + "fFL"
	ignoredTypes   = "wepcbCxXrRzZtTaAhHm"
)

// parseLine returns nil for a line that this package ignores.
func parseLine(line string, machine Specifiers) (*Item, error) {
	var f [6]string // type, path, mode, user, group, age
	rest := line
	for i := range f {
		var err error
		if f[i], rest, err = cutWord(rest); err != nil {
			return nil, err
		}
	}
	if f[0] == "" || f[1] == "" {
		return nil, errors.New("it lacks a type or a path")
	}
	kind, marks := f[0][0], f[0][1:]
	switch {
	case strings.IndexByte(ignoredTypes, kind) >= 0:
		return nil, nil
	case strings.IndexByte(supportedTypes, kind) < 0 || strings.Trim(marks, "+!-=~^$?") != "":
		return nil, fmt.Errorf("unknown type %q", f[0])
	case strings.ContainsAny(marks, "~^?"):
		return nil, nil // Base64 text, a credential, or a condition
	}
	item := &Item{Kind: Dir, Replace: strings.Contains(marks, "+"), User: parseOwner(f[3]), Group: parseOwner(f[4])}
	var err error
	if item.Path, err = expandSpecifiers(f[1], machine); err != nil {
		return nil, err
	}
	if !path.IsAbs(item.Path) || slices.Contains(strings.Split(item.Path, "/"), "..") || strings.Contains(item.Path, "\x00") {
		return nil, fmt.Errorf("%q is not an absolute path", item.Path)
	}
	if item.Path = resolveAliases(item.Path); !isVolatile(item.Path) {
		return nil, nil
	}
	if item.Mode, err = parseMode(f[2]); err != nil {
		return nil, err
	}
	if strings.IndexByte(folderTypes, kind) >= 0 {
		return item, nil
	}
	if rest = strings.TrimSpace(rest); rest == "-" {
		rest = ""
	}
	argument, err := unescape(rest)
	if err == nil {
		argument, err = expandSpecifiers(argument, machine)
	}
	if err != nil {
		return nil, err
	}
	if kind != 'L' {
		item.Kind, item.Text, item.Replace = File, argument, item.Replace || kind == 'F'
		return item, nil
	}
	item.Kind, item.Target = Link, argument
	if argument == "" {
		item.Target = "/usr/share/factory" + item.Path
	}
	if strings.Contains(item.Target, "\x00") {
		return nil, fmt.Errorf("%q is not a valid path", item.Target)
	}
	return item, nil
}

func resolveAliases(p string) string {
	p = path.Clean(p)
	for _, a := range rootAliases {
		if below, ok := strings.CutPrefix(p, a[0]+"/"); ok {
			return a[1] + "/" + below
		}
	}
	return p
}

func isVolatile(p string) bool {
	below := func(dir string) bool { return strings.HasPrefix(p, dir+"/") }
	return slices.ContainsFunc(Roots, below) && !slices.Contains(systemdPaths, p) && !slices.ContainsFunc(systemdPaths, below)
}

// parseOwner parses a user or group. It ignores the prefix ":" (new files only): all files are new.
func parseOwner(s string) string {
	if s = strings.TrimPrefix(s, ":"); s == "-" {
		return ""
	}
	return s
}

func parseMode(s string) (*fs.FileMode, error) {
	s = strings.TrimLeft(s, "~:")
	if s == "" || s == "-" {
		return nil, nil
	}
	n, err := strconv.ParseUint(s, 8, 12)
	if err != nil {
		return nil, fmt.Errorf("%q is not a mode such as 0755", s)
	}
	mode := fs.FileMode(n & 0o777)
	for bit, m := range map[uint64]fs.FileMode{0o4000: fs.ModeSetuid, 0o2000: fs.ModeSetgid, 0o1000: fs.ModeSticky} {
		if n&bit != 0 {
			mode |= m
		}
	}
	return &mode, nil
}

func expandSpecifiers(s string, machine Specifiers) (string, error) {
	var out strings.Builder
	for {
		before, after, found := strings.Cut(s, "%")
		out.WriteString(before)
		if !found {
			return out.String(), nil
		}
		if after == "" {
			return "", errors.New("it ends in a single %")
		}
		text, ok := fixedSpecifiers[after[0]]
		if !ok {
			text, ok = machine[after[0]]
		}
		if !ok {
			return "", fmt.Errorf("unknown specifier %%%c", after[0])
		}
		out.WriteString(text)
		s = after[1:]
	}
}

// cutWord splits the first word off a line. It handles quotes and C escapes.
func cutWord(s string) (word, rest string, err error) {
	s = strings.TrimLeft(s, " \t\r")
	var out strings.Builder
	quote := byte(0)
	for i := 0; i < len(s); i++ {
		switch c := s[i]; {
		case c == '\\':
			text, after, err := unescapeOne(s[i:])
			if err != nil {
				return "", "", err
			}
			out.WriteString(text)
			i = len(s) - len(after) - 1
		case quote != 0 && c == quote:
			quote = 0
		case quote == 0 && (c == '"' || c == '\''):
			quote = c
		case quote == 0 && (c == ' ' || c == '\t'):
			return out.String(), s[i:], nil
		default:
			out.WriteByte(c)
		}
	}
	if quote != 0 {
		return "", "", fmt.Errorf("unclosed quote %c", quote)
	}
	return out.String(), "", nil
}

func unescape(s string) (string, error) {
	var out strings.Builder
	for {
		before, _, found := strings.Cut(s, `\`)
		out.WriteString(before)
		if !found {
			return out.String(), nil
		}
		text, after, err := unescapeOne(s[len(before):])
		if err != nil {
			return "", err
		}
		out.WriteString(text)
		s = after
	}
}

// unescapeOne decodes the escape at the start of s: those of Go, \s (space) and both quotes.
func unescapeOne(s string) (text, rest string, err error) {
	if len(s) > 1 {
		switch s[1] {
		case 's':
			return " ", s[2:], nil
		case '"', '\'':
			return s[1:2], s[2:], nil
		}
	}
	r, multibyte, rest, err := strconv.UnquoteChar(s, 0)
	if err != nil {
		return "", "", fmt.Errorf("%.4q is not a valid escape", s)
	}
	if !multibyte {
		return string([]byte{byte(r)}), rest, nil
	}
	return string(r), rest, nil
}
