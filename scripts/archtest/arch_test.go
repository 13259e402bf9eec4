package archtest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

const module = "github.com/formthefog/formation/"

// rule is one package's row of the table in packages.md.
type rule struct {
	pkg     string   // a path, or a pattern that ends in "/..."
	may     []string // the packages of this module that it may import directly
	purpose string
}

var quoted = regexp.MustCompile("`([^`]+)`")

// readRules parses the table of packages in packages.md.
func readRules(t *testing.T) (rules []rule) {
	t.Helper()
	page, err := os.ReadFile("packages.md")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(page), "| package | purpose | may import |")
	for line := range strings.Lines(table) {
		cells := strings.Split(line, "|")
		if len(cells) != 5 {
			continue
		}
		var may []string
		for _, m := range quoted.FindAllStringSubmatch(cells[3], -1) {
			may = append(may, m[1])
		}
		for _, m := range quoted.FindAllStringSubmatch(cells[1], -1) {
			rules = append(rules, rule{m[1], may, strings.TrimSpace(cells[2])})
		}
	}
	if len(rules) == 0 {
		t.Fatal("packages.md has no table of packages")
	}
	return rules
}

// heavy lists third-party modules that a package must not depend on, directly or indirectly.
var heavy = []struct{ pkg, module, reason string }{
	{"cmd/form", "github.com/automerge/", "form must build with CGO_ENABLED=0"},
	{"cmd/form", "html/template", "with a template, the linker keeps every exported method (decision 82)"},
	{"cmd/form", "github.com/caddyserver/", "only an ingress orders certificates"},
	{"cmd/form-guest", "github.com/libp2p/go-libp2p/p2p", "the guest's binary must stay small: of libp2p it has the words alone that package crdt uses"},
	{"cmd/form-guest", "github.com/ipfs/boxo", "the guest's binary must stay small"},
	{"cmd/form-guest", "github.com/automerge/", "the guest's binary is static"},
	{"cmd/form-guest", "filippo.io/age", "the guest's binary must stay small: secrets are opened on the host"},
	{"store/rootnode", "github.com/ipld/", "confidential guests link it"},
	{"fogvm/guest/guestconfig", "go.etcd.io/bbolt", "confidential guests link it"},
	{"crdt/stmt", "github.com/libp2p/", "statements are verified where libp2p is not"},
	{"crdt/place", "github.com/automerge/", "the core is pure"},
	{"crdt/place/plan", "github.com/automerge/", "the core is pure"},
}

// listed is a package as `go list -json` describes it.
type listed struct {
	ImportPath, Name, Doc, Dir, Export string
	Standard                           bool
	GoFiles, CgoFiles                  []string
	Imports, Deps                      []string
	Error                              *struct{ Err string }
}

// packages lists every package of the module, on Linux with cgo, without tests.
var packages = sync.OnceValues(func() ([]listed, error) { return goList("-e", "-tags=grpcnotrace", "./...") })

func goList(args ...string) ([]listed, error) {
	cmd := exec.Command("go", append([]string{"list", "-json=ImportPath,Name,Doc,Dir,Export,Standard,GoFiles,CgoFiles,Imports,Deps,Error"}, args...)...)
	cmd.Dir = "../.."
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list %s: %w\n%s", strings.Join(args, " "), err, &stderr)
	}
	var all []listed
	for dec := json.NewDecoder(bytes.NewReader(out)); ; {
		var p listed
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return all, nil
		} else if err != nil {
			return nil, err
		}
		all = append(all, p)
	}
}

func ours(t *testing.T) []listed {
	t.Helper()
	all, err := packages()
	if err != nil {
		t.Fatal(err)
	}
	if len(all) == 0 {
		t.Fatal("go list found no package")
	}
	return all
}

func matches(pattern, pkg string) bool {
	if dir, tree := strings.CutSuffix(pattern, "/..."); tree {
		return pkg == dir || strings.HasPrefix(pkg, dir+"/")
	}
	return pkg == pattern
}

func ruleFor(rules []rule, pkg string) (rule, bool) {
	for _, r := range rules {
		if matches(r.pkg, pkg) {
			return r, true
		}
	}
	return rule{}, false
}

// forbiddenImports returns one line for each import that the rules do not allow.
func forbiddenImports(rules []rule, pkg string, imports []string) (found []string) {
	r, ok := ruleFor(rules, pkg)
	if !ok {
		return []string{fmt.Sprintf("%s has no row in the table of packages.md; add one", pkg)}
	}
	for _, i := range imports {
		target, own := strings.CutPrefix(i, module)
		targetRule, _ := ruleFor(rules, target)
		if own && !strings.HasPrefix(target, pkg+"/internal/") && !strings.Contains(targetRule.purpose, "**common**") &&
			!slices.ContainsFunc(r.may, func(p string) bool { return matches(p, target) }) {
			found = append(found, fmt.Sprintf("%s imports %s, which packages.md does not allow (%s)", pkg, target, r.purpose))
		}
	}
	return found
}

func TestEveryRowNamesAPackage(t *testing.T) {
	for _, r := range readRules(t) {
		for _, pattern := range append([]string{r.pkg}, r.may...) {
			if !slices.ContainsFunc(ours(t), func(p listed) bool { return matches(module+pattern, p.ImportPath) }) {
				t.Errorf("packages.md names %s, which does not exist", pattern)
			}
		}
	}
}

func TestImportsFollowTheTable(t *testing.T) {
	rules := readRules(t)
	for _, p := range ours(t) {
		pkg, _ := strings.CutPrefix(p.ImportPath, module)
		if p.Error != nil {
			t.Logf("%s: %s", pkg, p.Error.Err)
		}
		for _, problem := range forbiddenImports(rules, pkg, p.Imports) {
			t.Error(problem)
		}
	}
}

func TestForbiddenImportsAreFound(t *testing.T) {
	for _, c := range []struct {
		pkg, imports string
		bad          bool
	}{
		{"p2p", "crdt", true},
		{"p2p", "p2p/exchange", false},
		{"crdt/place", "crdt/live", true},
		{"fogvm/reconcile", "crdt/place", false},
		{"cmd/formd", "cmd/form", true},
		{"cmd/form-guest", "store", true},
		{"util", "crdt", true},
	} {
		if got := len(forbiddenImports(readRules(t), c.pkg, []string{module + c.imports})) > 0; got != c.bad {
			t.Errorf("%s → %s: refused = %v, want %v", c.pkg, c.imports, got, c.bad)
		}
	}
}

func TestHeavyModulesStayOut(t *testing.T) {
	for _, p := range ours(t) {
		pkg, _ := strings.CutPrefix(p.ImportPath, module)
		for _, h := range heavy {
			if h.pkg != pkg {
				continue
			}
			if i := slices.IndexFunc(p.Deps, func(d string) bool { return strings.HasPrefix(d, h.module) }); i >= 0 {
				t.Errorf("%s depends on %s: %s (see: go list -deps ./%s)", pkg, p.Deps[i], h.reason, pkg)
			}
		}
	}
}

func TestEveryPackageHasAComment(t *testing.T) {
	for _, p := range ours(t) {
		if strings.TrimSpace(p.Doc) == "" && len(p.GoFiles)+len(p.CgoFiles) > 0 {
			t.Errorf("%s has no package comment", p.ImportPath)
		}
	}
}

// vague matches names that say nothing about a package's content.
var vague = regexp.MustCompile(`^(util|utils|common|helper|helpers|types|misc|base_?lib|shared|lib|core|manager|internal_?util)$`)

func TestNoVagueNames(t *testing.T) {
	for _, p := range ours(t) {
		if name := path.Base(p.ImportPath); vague.MatchString(name) || vague.MatchString(p.Name) {
			t.Errorf("%s: the package name %q is too vague", p.ImportPath, name)
		}
	}
}

// frontEndOnly matches what reads the state of one process: its flags, terminal, environment or
// working directory.
var frontEndOnly = regexp.MustCompile(`"(flag|golang.org/x/term|github.com/(spf13|charmbracelet|schollz)/[^"]*|[^"]*/cmd/form/[^"]*)"|` +
	`\bos\.(Getenv|LookupEnv|Environ|ExpandEnv|Getwd|Chdir|UserHomeDir|Args|Exit|Stdin|Stdout|Stderr)\b|\bfilepath\.Abs\b|\bfmt\.Print`)

func TestClientServesEveryFrontEnd(t *testing.T) {
	var files []string
	for _, name := range strings.Fields(`admin await backups checkpoints client commit deploy edit guests hosting keyholder
		lifecycle logs move notify packs publish readers restore rollback secrets ship status tasks`) {
		more, err := filepath.Glob("../../internal/owner/" + name + "/*.go")
		if err != nil || len(more) == 0 {
			t.Fatalf("%s: %d files: %v", name, len(more), err)
		}
		files = append(files, more...)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if found := frontEndOnly.Find(text); found != nil && !strings.HasSuffix(file, "_test.go") {
			t.Errorf("%s uses %s; the client gets its settings as arguments, and reports by package progress", file, found)
		}
	}
}
