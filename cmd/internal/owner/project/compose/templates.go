package compose

import (
	"cmp"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/template"
	"github.com/google/shlex"
	"go.yaml.in/yaml/v4"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/run"
)

// setting is a value of a service as the files have it, before interpolation.
type setting struct {
	key  string // of the service, such as "environment"
	name string // of the variable, or the path of the secret file; else ""
	text string // the words of a command are joined by wordBreak
}

const wordBreak = "\x00"

func (s setting) listVariables() map[string]template.Variable {
	return template.ExtractVariables(map[string]any{"": s.text}, nil)
}

// rawService has the settings of a service, and the paths of its env files.
type rawService struct {
	settings []setting
	envFiles []string
}

func (r *rawService) defines(variable string) bool {
	return slices.ContainsFunc(r.settings, func(s setting) bool { return s.key == "environment" && s.name == variable })
}

// override replaces the setting of an earlier file.
func (r *rawService) override(s setting) {
	r.settings = append(slices.DeleteFunc(r.settings, func(o setting) bool { return o.key == s.key && o.name == s.name }), s)
}

func findPath(n *yaml.Node, names ...string) *yaml.Node {
	for _, name := range names {
		_, n = findChild(n, name)
	}
	return n
}

func textOf(n *yaml.Node) string { return cmp.Or(n, &yaml.Node{}).Value }

// listChildren returns the entries of a mapping, with those that it merges.
func listChildren(n *yaml.Node) map[string]*yaml.Node {
	children := map[string]*yaml.Node{}
	for _, label := range listScalars(n) {
		if _, value := findChild(n, label.Value); value != nil && label.Value != "<<" {
			children[label.Value] = value
		}
	}
	return children
}

// listItems returns the items of a list, or a single value.
func listItems(n *yaml.Node) (items []*yaml.Node) {
	if n != nil && n.Kind != yaml.SequenceNode {
		return []*yaml.Node{n}
	}
	for _, item := range cmp.Or(n, &yaml.Node{}).Content {
		items = append(items, cmp.Or(item.Alias, item))
	}
	return items
}

// listAssignments reads environment or args. A name without a value passes that variable through.
func listAssignments(n *yaml.Node) map[string]string {
	all := map[string]string{}
	for name, value := range listChildren(n) {
		all[name] = value.Value
		if value.ShortTag() == "!!null" {
			all[name] = "${" + name + "}"
		}
	}
	for _, item := range listItems(n) {
		if name, text, assigns := strings.Cut(item.Value, "="); assigns {
			all[name] = text
		} else if name != "" {
			all[name] = "${" + name + "}"
		}
	}
	return all
}

// readRawServices works also for files that compose-go refuses, because a required variable is not set.
func (s *sources) readRawServices() map[string]*rawService {
	all := map[string]*rawService{}
	for _, d := range s.docs {
		for name, n := range listChildren(findPath(d.root, "services")) {
			all[name] = cmp.Or(all[name], &rawService{})
			s.readRawService(all[name], d, n, map[*yaml.Node]bool{nil: true})
		}
	}
	for _, r := range all {
		r.addEnvFileSettings()
	}
	return all
}

func (s *sources) readRawService(r *rawService, d document, n *yaml.Node, followed map[*yaml.Node]bool) {
	if followed[n] {
		return
	}
	followed[n] = true
	if extends := findPath(n, "extends"); extends != nil {
		docs, service := s.findExtended([]document{d}, d, extends)
		for _, base := range docs {
			s.readRawService(r, base, findPath(base.root, "services", service), followed)
		}
	}
	children := listChildren(n)
	for _, k := range sortedKeys(children) {
		value := children[k]
		switch k {
		case "environment":
			all := listAssignments(value)
			for _, name := range sortedKeys(all) {
				r.override(setting{k, name, all[name]})
			}
			continue
		case "command", "entrypoint":
			r.override(setting{key: k, text: joinWords(value)})
			continue
		case "healthcheck":
			test := findPath(value, "test")
			_, words, _ := strings.Cut(joinWords(test), wordBreak)
			if test != nil {
				r.override(setting{key: k, text: cmp.Or(test.Value, words)})
			}
			continue
		case "labels", "logging", "develop": // Formation ignores them
			continue
		case "env_file":
			for _, item := range listItems(value) {
				r.envFiles = append(r.envFiles, resolvePath(d.dir, s.interpolate(cmp.Or(findPath(item, "path"), item).Value)))
			}
		case "secrets", "configs":
			for _, item := range listItems(value) {
				r.override(s.readRawObject(k, item))
			}
		case "build":
			for text := range maps.Values(listAssignments(findPath(value, "args"))) {
				r.settings = append(r.settings, setting{key: k, text: text})
			}
		}
		for _, scalar := range listScalars(value) {
			r.settings = append(r.settings, setting{key: k, text: scalar.Value})
		}
	}
}

// findExtended returns the documents and the name of the service that the value n of extends refers to.
func (s *sources) findExtended(docs []document, d document, n *yaml.Node) ([]document, string) {
	if _, name := findChild(n, "file"); name != nil {
		file := resolvePath(d.dir, s.interpolate(name.Value))
		if docs = s.parsed[file]; docs == nil {
			if text, err := readText(file); err == nil {
				docs = s.parseText(file, filepath.Dir(file), text)
			}
		}
	}
	return docs, s.interpolate(cmp.Or(findPath(n, "service"), n).Value)
}

func joinWords(n *yaml.Node) string {
	words := lists.Map(listItems(n), textOf)
	if split, err := shlex.Split(textOf(n)); err == nil && len(split) > 0 {
		words = split
	}
	return strings.Join(words, wordBreak)
}

// readRawObject returns the content of a service's secret or config, unless that is in a file.
func (s *sources) readRawObject(kind string, ref *yaml.Node) setting {
	source, dir := cmp.Or(findPath(ref, "source"), ref).Value, "/"
	if kind == "secrets" {
		dir = secretsDir
	}
	out := setting{key: kind, name: path.Clean(resolvePath(dir, cmp.Or(textOf(findPath(ref, "target")), source)))}
	for _, d := range s.docs {
		if name := findPath(d.root, kind, source, "environment"); name != nil {
			out.text = "${" + name.Value + "}"
		}
		out.text = cmp.Or(textOf(findPath(d.root, kind, source, "content")), out.text)
	}
	return out
}

var envFileLine = regexp.MustCompile(`(?m)^[ \t]*(?:export +)?([\w.-]+) *=[ \t]*(?:"(.*)"|'.*|(.*?))(?: +#.*| *)$`)

// addEnvFileSettings adds the lines of env files that refer to variables from elsewhere.
func (r *rawService) addEnvFileSettings() {
	defined := map[string]bool{}
	for _, file := range r.envFiles {
		text, _ := readText(file) // translateEnvironment reports the error
		for _, m := range envFileLine.FindAllStringSubmatch(text, -1) {
			s := setting{"env_file", m[1], m[2] + m[3]}
			if !r.defines(s.name) && !slices.ContainsFunc(sortedKeys(s.listVariables()), func(name string) bool { return defined[name] || r.defines(name) }) {
				r.override(s)
			}
			defined[s.name] = true
		}
	}
}

// findResult returns what a setting has become in a stored release.
func (s storedService) findResult(of setting) (string, bool) {
	argv := s.run.Entrypoint
	switch of.key {
	case "environment", "env_file":
		value, ok := s.variables[of.name]
		return value, ok
	case "secrets", "configs":
		value, ok := s.readSecretAt(of.name)
		return string(value), ok
	case "healthcheck":
		argv = nil
		if s.run.Health != nil {
			argv = s.run.Health.Command
		}
	case "command", "entrypoint":
	default:
		return "", false
	}
	var env []string
	for name, value := range s.variables {
		env = append(env, name+"="+value)
	}
	words, err := run.RevealArguments(argv, env)
	return strings.Join(words, wordBreak), err == nil && slices.ContainsFunc(argv, run.IsHiddenArgument)
}

// reference matches "$$", "$NAME" and "${NAME...}", whose default may contain one more level of braces.
var reference = regexp.MustCompile(`\$(?:\$|([A-Za-z_]\w*)|\{([A-Za-z_]\w*)(:?[-+?])?(?:[^{}]|\{[^{}]*\})*\})`)

// solve returns values with which the open variables turn the setting into result, or nil. isUnique is
// false if other values would do so too.
func (s setting) solve(result string, env template.Mapping, isOpen func(name string) bool) (values map[string]string, isUnique bool) {
	const hole = `([^\x00]*)`
	var names []string
	pattern, end := "", 0
	for _, at := range reference.FindAllStringIndex(s.text, -1) {
		m := reference.FindStringSubmatch(s.text[at[0]:at[1]])
		pattern, end = pattern+regexp.QuoteMeta(s.text[end:at[0]]), at[1]
		if name := m[1] + m[2]; name != "" && isOpen(name) && !strings.HasSuffix(m[3], "+") {
			pattern, names = pattern+hole, append(names, name)
		} else if text, err := template.SubstituteWithOptions(m[0], env, template.WithoutLogging); err == nil {
			pattern += regexp.QuoteMeta(text)
		} else {
			return nil, false
		}
	}
	switch pattern += regexp.QuoteMeta(s.text[end:]); s.key {
	case "command", "healthcheck": // an entrypoint or a shell precedes it
		pattern = `(?:^|\x00)` + pattern + `$`
	case "entrypoint":
		pattern = `^` + pattern + `(?:$|\x00)`
	default:
		pattern = `^` + pattern + `$`
	}
	greedy, err1 := regexp.Compile(pattern)
	lazy, err2 := regexp.Compile("(?U)" + pattern)
	if err1 != nil || err2 != nil || !greedy.MatchString(result) { // text that is not UTF-8 matches nothing
		return nil, false
	}
	found := greedy.FindStringSubmatch(result)[1:]
	values = map[string]string{}
	for n, name := range names {
		if other, twice := values[name]; twice && other != found[n] {
			return nil, false
		}
		values[name] = found[n]
	}
	return values, slices.Equal(found, lazy.FindStringSubmatch(result)[1:])
}
