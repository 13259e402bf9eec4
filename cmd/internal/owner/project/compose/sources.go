package compose

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
	"go.yaml.in/yaml/v4"
)

// key is a path into a compose file. An element that begins with itemMark selects the list
// item that mentions the rest of the element.
type key []string

const itemMark = "\x00"

func (k key) with(more ...string) key { return slices.Concat(k, more) }
func (k key) item(word string) key    { return k.with(itemMark + word) }

func (k key) String() string {
	return strings.Join(slices.DeleteFunc(slices.Clone(k), func(s string) bool { return strings.HasPrefix(s, itemMark) }), ".")
}

// sources finds the line numbers of keys, which compose-go discards. It skips files that it cannot
// read or parse: compose-go reports those.
type sources struct {
	first  string     // the main file
	docs   []document // later ones override earlier ones
	parsed map[string][]document
	env    types.Mapping
}

type document struct {
	file, dir string // dir is the base of its relative paths
	root      *yaml.Node
}

// keyLocation is the position of the longest prefix of a key that exists in a file.
type keyLocation struct {
	file        string
	line, depth int
	value       *yaml.Node
}

func (s *sources) parseText(file, dir, text string) []document {
	var docs []document
	for dec := yaml.NewDecoder(strings.NewReader(text)); ; {
		var n yaml.Node
		if dec.Decode(&n) != nil || len(n.Content) == 0 {
			s.parsed[file] = docs
			return docs
		}
		docs = append(docs, document{file, dir, n.Content[0]})
	}
}

// addFile adds a file after the files that it includes.
func (s *sources) addFile(file, dir, text string) {
	s.first = cmp.Or(s.first, file)
	for _, d := range s.parseText(file, dir, text) {
		if _, list := findChild(d.root, "include"); list != nil {
			for _, entry := range list.Content {
				s.addIncluded(dir, entry)
			}
		}
		s.docs = append(s.docs, d)
	}
}

func (s *sources) addIncluded(dir string, entry *yaml.Node) {
	_, paths := findChild(entry, "path")
	for _, n := range listScalars(cmp.Or(paths, entry)) {
		file := resolvePath(dir, s.interpolate(n.Value))
		if _, seen := s.parsed[file]; seen {
			continue
		}
		if text, err := readText(file); err == nil {
			s.addFile(file, filepath.Dir(file), text)
		}
	}
}

func resolvePath(dir, name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(dir, name)
}

func (s *sources) interpolate(text string) string {
	if out, err := template.SubstituteWithOptions(text, s.env.Resolve, template.WithoutLogging); err == nil {
		return out
	}
	return text
}

// findChild looks a name up in a mapping and in the mappings that it merges.
func findChild(n *yaml.Node, name string) (label, value *yaml.Node) {
	seen := map[*yaml.Node]bool{nil: true}
	for queue := []*yaml.Node{n}; len(queue) > 0; queue = queue[1:] {
		if n = queue[0]; seen[n] {
			continue
		}
		seen[n] = true
		if n.Kind != yaml.MappingNode {
			queue = append(append(queue, n.Alias), n.Content...)
			continue
		}
		for pair := range slices.Chunk(n.Content, 2) {
			switch pair[0].Value {
			case name:
				return pair[0], cmp.Or(pair[1].Alias, pair[1])
			case "<<":
				queue = append(queue, pair[1])
			}
		}
	}
	return nil, nil
}

// listScalars returns the scalars below a node, each once.
func listScalars(n *yaml.Node) (out []*yaml.Node) {
	seen := map[*yaml.Node]bool{nil: true}
	for queue := []*yaml.Node{n}; len(queue) > 0; queue = queue[1:] {
		if n = queue[0]; seen[n] {
			continue
		}
		seen[n] = true
		if n.Kind == yaml.ScalarNode {
			out = append(out, n)
		}
		queue = append(append(queue, n.Alias), n.Content...)
	}
	return out
}

func (s *sources) findItem(list *yaml.Node, element string) *yaml.Node {
	if n, err := strconv.Atoi(element); err == nil && n >= 0 && n < len(list.Content) {
		return list.Content[n]
	}
	word := strings.TrimPrefix(element, itemMark)
	for _, item := range list.Content {
		for _, n := range listScalars(item) {
			for part := range strings.FieldsFuncSeq(s.interpolate(n.Value), func(r rune) bool { return r == ':' || r == '=' }) {
				if part = filepath.Clean(part); part == word || !filepath.IsAbs(word) && slices.Contains(strings.Split(part, "/"), word) {
					return item
				}
			}
		}
	}
	return nil
}

func (s *sources) findKey(k key) keyLocation { return s.findIn(s.docs, k, map[*yaml.Node]bool{}) }

func (s *sources) findIn(docs []document, k key, followed map[*yaml.Node]bool) keyLocation {
	best := keyLocation{file: s.first, line: 1}
	for _, d := range slices.Backward(docs) {
		n := d.root
		for i, element := range k {
			var label *yaml.Node
			if n.Kind == yaml.SequenceNode {
				label = s.findItem(n, element)
				n = label
			} else {
				label, n = findChild(n, element)
			}
			if n == nil {
				break
			}
			if i >= best.depth {
				best = keyLocation{d.file, label.Line, i + 1, n}
			}
		}
		if p := s.findInherited(docs, d, k, followed); p.depth > best.depth {
			best = p
		}
	}
	return best
}

// findInherited follows the extends of a service in d.
func (s *sources) findInherited(docs []document, d document, k key, followed map[*yaml.Node]bool) keyLocation {
	if len(k) < 3 || k[0] != "services" {
		return keyLocation{}
	}
	n := findPath(d.root, "services", k[1], "extends")
	if n == nil || followed[n] {
		return keyLocation{}
	}
	followed[n] = true
	docs, service := s.findExtended(docs, d, n)
	return s.findIn(docs, key{"services", service}.with(k[2:]...), followed)
}

// anyScalar reports whether k exists and has a value that matches, before interpolation.
func (s *sources) anyScalar(k key, match func(string) bool) bool {
	p := s.findKey(k)
	return p.depth == len(k) && slices.ContainsFunc(listScalars(p.value), func(n *yaml.Node) bool { return match(n.Value) })
}

func (s *sources) newFinding(level Level, k key, format string, args ...any) Finding {
	p := s.findKey(k)
	return Finding{level, showPath(p.file), p.line, k.String(), fmt.Sprintf(format, args...)}
}

// Parts of compose-go's messages.
var (
	errorFile     = regexp.MustCompile(`^(?:validating|failed to parse) (.*?): +`)
	errorKey      = regexp.MustCompile(`\b(?:services|volumes|networks|secrets|configs|x-[\w-]+)[.\[][\w.\[\]-]+`)
	errorService  = regexp.MustCompile(`(?:service "|cycle detected: )([\w.-]+)`)
	errorProperty = regexp.MustCompile(`additional properties '([^']+)'`)
	errorRefers   = regexp.MustCompile(`undefined (volume|network|secret|config) ([\w.-]+)`)
	errorVariable = regexp.MustCompile(`(?:required variable |^The ")(\w+)`)
)

// plainWords replaces the jargon in those messages.
var plainWords = strings.NewReplacer(
	": invalid compose project", "",
	" false schema", " is not a key of a compose file; check its spelling and indentation",
	"unexpected type map[string]interface {}", "a string is expected; in a list write NAME=value, or put the item in quotes",
	"found character that cannot start any token", "a tab or another character is not allowed here; indent with spaces, or put the value in quotes",
)

func (s *sources) explainError(err error) (out []Finding) {
	texts := []string{strings.Join(strings.Fields(err.Error()), " ")}
	if strings.HasPrefix(err.Error(), "error while interpolating") {
		texts = strings.Split(err.Error(), "\n")
	}
	for _, text := range texts {
		file := errorFile.FindStringSubmatch(text)
		text = errorFile.ReplaceAllString(text, "")
		syntax, isSyntax := errors.AsType[*yaml.LoadError](err)
		if isSyntax {
			text = syntax.Message
		}
		p := s.findSubject(text)
		if file != nil && p.depth == 0 {
			p.file = file[1]
			if isSyntax {
				p.line = max(syntax.Mark.Line, 1)
			}
		}
		out = append(out, Finding{Refusal, showPath(p.file), p.line, "", plainWords.Replace(text)})
	}
	return out
}

func (s *sources) explainWarning(text string) Finding {
	p := s.findSubject(text)
	if m := errorVariable.FindStringSubmatch(text); m != nil {
		text = fmt.Sprintf("the variable %s is not set and reads as empty; set it in .env, or write $$ for a dollar sign, also in an env_file", m[1])
	}
	return Finding{Warning, showPath(p.file), p.line, "", text}
}

// findSubject finds the key or the variable that a message of compose-go names.
func (s *sources) findSubject(text string) keyLocation {
	if m := errorVariable.FindStringSubmatch(text); m != nil {
		use := regexp.MustCompile(`\$\{?` + m[1] + `\b`)
		if p := s.findScalar(use.MatchString); p.depth > 0 {
			return p
		}
	}
	k := key(strings.FieldsFunc(errorKey.FindString(text), func(r rune) bool { return strings.ContainsRune(".[]", r) }))
	if m := errorService.FindStringSubmatch(text); m != nil {
		k = key{"services", m[1]}
	}
	if m := errorProperty.FindStringSubmatch(text); m != nil {
		k = k.with(m[1])
	} else if m := errorRefers.FindStringSubmatch(text); m != nil {
		k = k.with(m[1]+"s", m[2])
	} else if strings.Contains(text, "depend") {
		k = k.with("depends_on")
	}
	if words := strings.Fields(text); len(k) == 0 && len(words) > 0 && strings.HasPrefix(text, "invalid ") {
		// "invalid containerPort: http" names only the value.
		return s.findScalar(func(v string) bool { return strings.Contains(v, words[len(words)-1]) })
	}
	return s.findKey(k)
}

func (s *sources) findScalar(match func(string) bool) keyLocation {
	for _, d := range s.docs {
		for _, n := range listScalars(d.root) {
			if match(n.Value) {
				return keyLocation{d.file, n.Line, 1, n}
			}
		}
	}
	return s.findKey(nil)
}
