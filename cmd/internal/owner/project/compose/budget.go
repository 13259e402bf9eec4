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

	"github.com/formthefog/formation/crdt"
)

// The budget of a project's compose files. docs/reference/limits.md states it.
const (
	maxServices = crdt.MaxInstances
	// maxValues counts a value once for each alias, extends and include that repeats it. A reference to a variable, a line
	// of an env file and a port of a range count too.
	maxValues      = 100_000
	documentValues = 300     // what a file or a document in it counts, because each is validated on its own
	portValues     = 5       // what each port of a range counts
	maxExpanded    = 8 << 20 // bytes of all values, with their variables replaced
	maxEntries     = 2000    // of one mapping or list
	maxDepth       = 64
	maxKeyPath     = 2048    // bytes of the keys that lead to a value
	maxRescanned   = 2 << 20 // see measureRescans

	tooManyDefaults = "too many variables with a default share a line; spread them over several values"
)

// limitError refuses a file that is beyond its budget.
type limitError struct {
	file string
	line int
	text string
}

func limitErrorf(file string, line int, format string, args ...any) error {
	return &limitError{showPath(file), line, fmt.Sprintf(format, args...)}
}

func (e *limitError) Error() string { return fmt.Sprintf("%s:%d: %s", e.file, e.line, e.text) }

// onlyLimit drops every error but a *limitError. The readers that follow the budget explain the others.
func onlyLimit(err error) error {
	if _, isLimit := errors.AsType[*limitError](err); isLimit {
		return err
	}
	return nil
}

var (
	withDefault = regexp.MustCompile(`\$\{\w+:?[-+?]`)
	portRange   = regexp.MustCompile(`(\d{1,5})-(\d{1,5})(?:/\w+)?$`)
)

// measureRescans returns the bytes that compose-go scans again: the rest of a line, for each variable with a default.
func measureRescans(text string) (n int) {
	for line := range strings.Lines(text) {
		if strings.Contains(line, "${") {
			n += len(line) * len(withDefault.FindAllStringIndex(line, -1))
		}
	}
	return n
}

// budget measures what compose-go would make of a project's files, before that library sees them. The library has no
// limits, and cannot be interrupted. The walk ends as soon as the budget is spent, so it needs no limit of its own.
type budget struct {
	files                       sources
	values, expanded, rescanned int
	services                    map[string]bool
	open                        map[*yaml.Node]bool // the nodes that are being measured
	extended                    map[string]bool     // the files that extends has named
}

// scope is a document, with the variables that it sees.
type scope struct {
	document
	env types.Mapping
}

// checkBudget returns a *limitError if the files are beyond their budget.
func checkBudget(d types.ConfigDetails) error {
	b := budget{
		files:    sources{parsed: map[string][]document{}},
		services: map[string]bool{}, open: map[*yaml.Node]bool{}, extended: map[string]bool{},
	}
	for _, f := range d.ConfigFiles {
		if err := b.addProject(b.files.parseText(f.Filename, d.WorkingDir, string(f.Content)), d.WorkingDir, d.Environment); err != nil {
			return err
		}
	}
	return nil
}

// load returns the documents of a file, or none if it cannot be read.
func (b *budget) load(file string) ([]document, error) {
	if docs, ok := b.files.parsed[file]; ok {
		return docs, nil
	}
	text, err := readText(file)
	if err != nil {
		return nil, onlyLimit(err)
	}
	return b.files.parseText(file, filepath.Dir(file), text), nil
}

func (b *budget) spend(s scope, n *yaml.Node, values int) error {
	switch b.values += values; {
	case b.values > maxValues:
		return limitErrorf(s.file, n.Line, "with aliases, extends, includes and ranges written out, the project has more than %d values; split it", maxValues)
	case b.expanded > maxExpanded:
		return limitErrorf(s.file, n.Line, "the project's values expand to more than %d MiB; put large values into files", maxExpanded>>20)
	case b.rescanned > maxRescanned:
		return limitErrorf(s.file, n.Line, tooManyDefaults)
	}
	return nil
}

// addProject measures documents with the files that they include and extend. dir is the base of their relative paths.
func (b *budget) addProject(docs []document, dir string, env types.Mapping) error {
	for _, d := range docs {
		if b.open[d.root] { // compose-go reports the cycle
			continue
		}
		s := scope{document{d.file, dir, d.root}, env}
		if err := b.addDocument(s); err != nil {
			return err
		}
		if err := b.addServices(s); err != nil {
			return err
		}
		b.open[d.root] = true
		for _, entry := range listItems(findPath(d.root, "include")) {
			if err := b.addInclude(s, entry); err != nil {
				return err
			}
		}
		delete(b.open, d.root)
	}
	return nil
}

func (b *budget) addDocument(s scope) error {
	if err := b.spend(s, s.root, documentValues); err != nil {
		return err
	}
	return b.addNode(s, s.root, 0, 0)
}

func (b *budget) addNode(s scope, n *yaml.Node, depth, keyPath int) error {
	entries := len(n.Content)
	if n.Kind == yaml.MappingNode {
		entries /= 2
	}
	switch {
	case b.open[n.Alias]:
		return limitErrorf(s.file, n.Line, "*%s is inside its own anchor; check the indentation", n.Value)
	case depth > maxDepth || keyPath > maxKeyPath:
		return limitErrorf(s.file, n.Line, "values are nested more than %d levels deep, or their keys are longer than %d bytes together", maxDepth, maxKeyPath)
	case entries > maxEntries:
		return limitErrorf(s.file, n.Line, "a mapping or list has more than %d entries", maxEntries)
	case n.Alias != nil:
		return b.addNode(s, n.Alias, depth, keyPath)
	case n.Kind == yaml.ScalarNode:
		_, err := b.expand(s, n)
		return err
	}
	b.open[n] = true
	defer delete(b.open, n)
	for i, child := range n.Content {
		below := keyPath
		if n.Kind == yaml.MappingNode && i%2 == 1 {
			below += len(n.Content[i-1].Value)
		}
		if err := b.addNode(s, child, depth+1, below); err != nil {
			return err
		}
	}
	return b.spend(s, n, 1)
}

// expand measures a scalar, and returns it with its variables replaced.
func (b *budget) expand(s scope, n *yaml.Node) (string, error) {
	references := strings.Count(n.Value, "$")
	if err := b.spend(s, n, 1+references); err != nil {
		return "", err
	}
	b.expanded, b.rescanned = b.expanded+len(n.Value), b.rescanned+measureRescans(n.Value)
	if err := b.spend(s, n, 0); err != nil || references == 0 {
		return n.Value, err
	}
	text, err := template.SubstituteWithOptions(n.Value, func(name string) (string, bool) {
		value, ok := s.env[name]
		if b.expanded += len(value); b.expanded > maxExpanded {
			return "", true
		}
		return value, ok
	}, template.WithoutLogging)
	if err != nil { // compose-go reports it
		text = n.Value
	}
	return text, b.spend(s, n, 0)
}

// listPaths returns the files that a string or a list names.
func (b *budget) listPaths(s scope, n *yaml.Node) (paths []string, err error) {
	for _, item := range listItems(n) {
		name, err := b.expand(s, cmp.Or(findPath(item, "path"), item))
		if err != nil {
			return nil, err
		}
		paths = append(paths, resolvePath(s.dir, name))
	}
	return paths, nil
}

// addInclude measures an included project. It also reads that project's env files, which compose-go reads without a limit.
func (b *budget) addInclude(s scope, entry *yaml.Node) error {
	files, err1 := b.listPaths(s, cmp.Or(findPath(entry, "path"), entry))
	dirs, err2 := b.listPaths(s, findPath(entry, "project_directory"))
	envFiles, err3 := b.listPaths(s, findPath(entry, "env_file"))
	if err := cmp.Or(err1, err2, err3); err != nil || len(files) == 0 {
		return err
	}
	dir := append(dirs, filepath.Dir(files[0]))[0]
	if len(envFiles) == 0 {
		envFiles = []string{filepath.Join(dir, ".env")}
	}
	values := types.Mapping{}
	for _, file := range envFiles {
		if err := onlyLimit(readEnvFile(types.EnvFile{Path: file}, s.env, values)); err != nil {
			return err
		}
		for _, value := range values { // any order: a sum
			b.expanded += len(value)
		}
		if err := b.spend(s, entry, len(values)); err != nil {
			return err
		}
	}
	env := s.env.Clone().Merge(values)
	for _, file := range files {
		docs, err := b.load(file)
		if err == nil {
			err = b.addProject(docs, dir, env)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (b *budget) addServices(s scope) error {
	all := findPath(s.root, "services")
	for pair := range slices.Chunk(cmp.Or(all, &yaml.Node{}).Content, 2) { // before listChildren, which is slow for thousands
		if b.services[pair[0].Value] = true; len(b.services) > maxServices {
			return limitErrorf(s.file, pair[0].Line, "the project has more than %d services; split it", maxServices)
		}
	}
	services := listChildren(all)
	for _, name := range sortedKeys(services) {
		if err := b.addService(s, services[name], map[*yaml.Node]bool{}); err != nil {
			return err
		}
	}
	return nil
}

// addService measures what a service stands for beyond its own text: ranges of ports, env files, and what it extends.
func (b *budget) addService(s scope, service *yaml.Node, followed map[*yaml.Node]bool) error {
	followed[service] = true
	if err := cmp.Or(b.addPortRanges(s, findPath(service, "ports")), b.addEnvFiles(s, findPath(service, "env_file"))); err != nil {
		return err
	}
	extends := findPath(service, "extends")
	if extends == nil {
		return nil
	}
	name, err := b.expand(s, cmp.Or(findPath(extends, "service"), extends))
	if err != nil {
		return err
	}
	scopes, err := b.listExtended(s, findPath(extends, "file"))
	if err != nil {
		return err
	}
	for _, s := range scopes {
		base := findPath(s.root, "services", name)
		if base == nil || followed[base] { // compose-go reports both
			continue
		}
		if err := b.addNode(s, base, 0, 0); err != nil {
			return err
		}
		if err := b.addService(s, base, followed); err != nil {
			return err
		}
	}
	return nil
}

// listExtended returns the documents in which extends looks for a service, and measures another file at its first use.
func (b *budget) listExtended(s scope, file *yaml.Node) (scopes []scope, err error) {
	paths, err := b.listPaths(s, file)
	if err != nil || len(paths) == 0 {
		return []scope{s}, err
	}
	docs, err := b.load(paths[0])
	for _, d := range docs {
		other := scope{document{d.file, filepath.Dir(d.file), d.root}, s.env}
		scopes = append(scopes, other)
		if err == nil && !b.extended[d.file] {
			err = b.addDocument(other)
		}
	}
	b.extended[paths[0]] = true
	return scopes, err
}

func (b *budget) addPortRanges(s scope, ports *yaml.Node) error {
	for _, item := range listItems(ports) {
		text, err := b.expand(s, item)
		if m := portRange.FindStringSubmatch(text); m != nil {
			first, _ := strconv.Atoi(m[1]) // at most five digits
			last, _ := strconv.Atoi(m[2])
			err = b.spend(s, item, portValues*max(last-first, 0))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (b *budget) addEnvFiles(s scope, list *yaml.Node) error {
	files, err := b.listPaths(s, list)
	if err != nil {
		return err
	}
	for _, file := range files {
		text, err := readText(file)
		entries := 0
		if err == nil {
			entries, err = countEnvEntries(file, text)
		}
		b.expanded += len(text)
		if err := cmp.Or(onlyLimit(err), b.spend(s, list, entries)); err != nil {
			return err
		}
	}
	return nil
}
