package web

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

// A browser pays about ten milliseconds for each request. So the served page has one stylesheet, and one module
// for everything that the overview needs.

const (
	joinedStyles = "/css/all.css"
	firstModule  = "/start.js"
)

var (
	importMap    = regexp.MustCompile(`(?s)<script type="importmap">(.*?)</script>`)
	stylesheet   = regexp.MustCompile(`<link rel="stylesheet" href="([^"]+)">\s*`)
	staticImport = regexp.MustCompile(`(?m)^import (?:\{([^}]*)\} from |(\w+) from )?"([^"]+)";\n`)
	lazyImport   = regexp.MustCompile(`import\("(\.)`)
	declaration  = regexp.MustCompile(`(?m)^(?:export )?(?:async )?(?:const|let|function|class) (\w+)`)
)

// joinStyles replaces the stylesheets that the page links by one.
func joinStyles(files map[string][]byte) error {
	links := stylesheet.FindAllSubmatch(files["/"], -1)
	for n, link := range links {
		href, replacement := string(link[1]), ""
		if files[href] == nil {
			return fmt.Errorf("the console's page links %s, which does not exist", href)
		}
		files[joinedStyles] = append(files[joinedStyles], files[href]...)
		delete(files, href)
		if n == 0 {
			replacement = strings.Replace(string(link[0]), href, joinedStyles, 1)
		}
		files["/"] = bytes.Replace(files["/"], link[0], []byte(replacement), 1)
	}
	return nil
}

// moduleJoiner puts modules into one scope, each after those that it imports.
type moduleJoiner struct {
	files    map[string][]byte
	joined   []string          // the paths of the modules
	declared map[string]string // the module or library of each top-level name
	text     []byte
}

// joinModules makes firstModule contain all of our modules that it imports, and export what they export. It returns
// their paths, which the import map must lead to firstModule. Their top-level names must differ.
func joinModules(files map[string][]byte) ([]string, error) {
	j := moduleJoiner{files: files, declared: map[string]string{}}
	if err := j.add(firstModule); err != nil {
		return nil, fmt.Errorf("join the console's modules: %w", err)
	}
	for _, module := range j.joined {
		delete(files, module)
	}
	files[firstModule] = j.text
	return j.joined[1:], nil
}

func (j *moduleJoiner) add(module string) error {
	if slices.Contains(j.joined, module) {
		return nil
	}
	j.joined = append(j.joined, module)
	source := bytes.ReplaceAll(j.files[module], []byte("\r\n"), []byte("\n"))
	if len(source) == 0 {
		return fmt.Errorf("%s does not exist", module)
	}
	for _, m := range staticImport.FindAllSubmatch(source, -1) {
		var err error
		switch names, defaultName, from := string(m[1]), string(m[2]), string(m[3]); {
		case strings.Contains(names, " as "):
			err = fmt.Errorf("%s renames an import", module)
		case strings.HasPrefix(from, "."):
			err = j.add(path.Join(path.Dir(module), from))
		case defaultName != "":
			err = j.importOnce(defaultName, defaultName, from)
		default:
			for name := range strings.FieldsSeq(strings.ReplaceAll(names, ",", " ")) {
				err = cmp.Or(err, j.importOnce(name, "{ "+name+" }", from))
			}
		}
		if err != nil {
			return err
		}
	}
	for _, m := range declaration.FindAllSubmatch(source, -1) {
		if err := j.declare(string(m[1]), module); err != nil {
			return err
		}
	}
	source = lazyImport.ReplaceAll(source, []byte(`import("`+strings.TrimSuffix(path.Dir(module), "/")+`/$1`))
	j.text = fmt.Appendf(j.text, "// %s\n%s", module, staticImport.ReplaceAll(source, nil))
	return nil
}

func (j *moduleJoiner) importOnce(name, clause, library string) error {
	if j.declared[name] == library {
		return nil
	}
	j.text = fmt.Appendf(j.text, "import %s from %q;\n", clause, library)
	return j.declare(name, library)
}

func (j *moduleJoiner) declare(name, source string) error {
	if other := j.declared[name]; other != "" {
		return fmt.Errorf("%s and %s both declare %s; rename one", other, source, name)
	}
	j.declared[name] = source
	return nil
}

// redirectModules makes the page's import map lead these paths to firstModule, and returns the map.
func redirectModules(files map[string][]byte, paths []string) ([]byte, error) {
	var parsed struct {
		Imports map[string]string `json:"imports"`
	}
	found := importMap.FindSubmatch(files["/"])
	if found == nil || json.Unmarshal(found[1], &parsed) != nil {
		return nil, errors.New("the console's page has no valid import map")
	}
	for _, p := range paths {
		parsed.Imports[p] = firstModule
	}
	text, err := json.Marshal(parsed)
	files["/"] = bytes.Replace(files["/"], found[1], text, 1)
	return text, err
}
