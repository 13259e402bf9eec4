package archtest

import (
	"bytes"
	"compress/gzip"
	"flag"
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/gcexportdata"
	gopackages "golang.org/x/tools/go/packages"
)

// Each testdata/COMMIT.api.gz has the exported names of one release, as Go export data. To add one:
//
//	go test ./scripts/archtest -run TestReleasedNames -args -release /path/to/checkout/COMMIT
var release = flag.String("release", "", "record the exported names of the checkout in this folder")

func TestReleasedNamesStillWork(t *testing.T) {
	if *release != "" {
		recordRelease(t, *release)
	}
	files, err := filepath.Glob("testdata/*.api.gz")
	if err != nil || len(files) == 0 {
		t.Fatalf("no release is recorded in testdata (%v)", err)
	}
	current := loadPublicPackages(t, "../..")
	for _, file := range files {
		for _, change := range breakingChanges(readRelease(t, file), current) {
			t.Errorf("breaks %s: %s; keep the old name in the package's deprecated.go", file, change)
		}
	}
}

func TestBreakingChangesAreFound(t *testing.T) {
	const released = "type View struct{ N int }; func (View) Rank() int; func Open(View); const Max = 1"
	for name, c := range map[string]struct{ inner, outer, want string }{
		"unchanged":        {"", released, ""},
		"removed function": {"", strings.Replace(released, "Open", "Load", 1), "Open: removed"},
		"changed constant": {"", strings.Replace(released, "1", "2", 1), "Max: value changed"},
		"renamed with alias": {"", "type State struct{ N int }; type View = State; func (State) Rank() int;" +
			"func Open(State); const Max = 1", ""},
		"moved with alias":                {released, "type View = inner.View; func Open(View); const Max = 1", ""},
		"moved, and method lost":          {"type View struct{ N int }", "type View = inner.View; func Open(View); const Max = 1", "View.Rank: removed"},
		"moved, renamed, and method lost": {"type State struct{ N int }", "type View = inner.State; func Open(View); const Max = 1", "Rank: removed"},
		"moved beside a namesake": {"type View struct{ N int }; func (View) Rank() int; type Options struct{}",
			"type View = inner.View; func Open(View); const Max = 1", ""},
		"moved, and other type": {released, "type View = inner.View; func Open(*View); const Max = 1", "Open: changed"},
	} {
		inner := compileSource(t, "p/inner", "package inner;"+c.inner, nil)
		if c.inner != "" {
			c.outer = `import "p/inner";` + c.outer
		}
		before, after := compileSource(t, "p", "package p; type Options struct{ Dir string };"+released, nil), compileSource(t, "p", "package p;"+c.outer+"; type Options struct{ Dir string }", inner)
		got := strings.Join(breakingChanges([]*types.Package{before}, []*types.Package{after}), "\n")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestFeaturesMayOnlyBeAdded(t *testing.T) {
	with := func(list string) []*types.Package {
		return []*types.Package{compileSource(t, "p", `package p; const OwnFeatures = "`+list+`"`, nil)}
	}
	for list, want := range map[string]int{"a,new,b": 0, "a,new": 1} {
		if got := breakingChanges(with("a,b"), with(list)); len(got) != want {
			t.Errorf("%s: got %q", list, got)
		}
	}
}

var (
	qualifier   = regexp.MustCompile(`[\w./-]+\.`)
	identifier  = regexp.MustCompile(`\w+`)
	typeChange  = regexp.MustCompile(`: changed from (.*) to (.*)`)
	nameRemoved = regexp.MustCompile(`^\w+: removed$`)
)

// breakingChanges returns what apidiff finds incompatible. apidiff does not follow an alias into
// another package, so this function does: it compares the released package with that package too,
// and it accepts a changed type if only aliases lie between the two spellings.
func breakingChanges(released, current []*types.Package) (found []string) {
	renamed := map[string]string{}
	homes := map[string][]*types.Package{} // for each package: itself, and those that its types moved to
	for _, old := range released {
		i := slices.IndexFunc(current, func(p *types.Package) bool { return p.Path() == old.Path() })
		if i < 0 {
			found = append(found, old.Path()+": removed")
			continue
		}
		list := []*types.Package{current[i]}
		for _, name := range old.Scope().Names() {
			was, _ := old.Scope().Lookup(name).(*types.TypeName)
			is, _ := current[i].Scope().Lookup(name).(*types.TypeName)
			if was == nil || is == nil || was.IsAlias() || !is.IsAlias() || !is.Exported() {
				continue
			}
			if target, ok := types.Unalias(is.Type()).(*types.Named); ok {
				renamed[name] = target.Obj().Name()
				home := target.Obj().Pkg()
				home.Scope().Insert(types.NewTypeName(token.NoPos, home, name, target)) // apidiff looks for the old name there
				if !slices.Contains(list, home) {
					list = append(list, home)
				}
			}
		}
		homes[old.Path()] = list
	}
	resolve := func(typ string) string {
		return identifier.ReplaceAllStringFunc(qualifier.ReplaceAllString(typ, ""), func(name string) string {
			if target, ok := renamed[name]; ok {
				return target
			}
			return name
		})
	}
	for _, old := range released {
		for i, home := range homes[old.Path()] {
			for _, c := range apidiff.Changes(old, home).Changes {
				// A type that has stayed may share its name with another type of the home.
				subject, _ := homes[old.Path()][0].Scope().Lookup(identifier.FindString(c.Message)).(*types.TypeName)
				if i > 0 && subject != nil && !subject.IsAlias() {
					continue
				}
				if hasMoreFeatures(old, home, c.Message) {
					continue
				}
				m := typeChange.FindStringSubmatch(c.Message)
				if !c.Compatible && (m == nil || resolve(m[1]) != resolve(m[2])) && (i == 0 || !nameRemoved.MatchString(c.Message)) {
					found = append(found, old.Path()+": "+c.Message)
				}
			}
		}
	}
	return found
}

// hasMoreFeatures reports whether a change only adds to plan.OwnFeatures, which lists what this version can do.
func hasMoreFeatures(old, now *types.Package, change string) bool {
	if !strings.HasPrefix(change, "OwnFeatures: value changed") {
		return false
	}
	features := func(p *types.Package) []string {
		return strings.Split(constant.StringVal(p.Scope().Lookup("OwnFeatures").(*types.Const).Val()), ",")
	}
	return !slices.ContainsFunc(features(old), func(f string) bool { return !slices.Contains(features(now), f) })
}

// loadPublicPackages returns the packages of a checkout that another module can import.
func loadPublicPackages(t *testing.T, dir string) (public []*types.Package) {
	t.Helper()
	mode := gopackages.NeedName | gopackages.NeedTypes
	all, err := gopackages.Load(&gopackages.Config{Dir: dir, Mode: mode}, "./...")
	if err != nil || gopackages.PrintErrors(all) > 0 {
		t.Fatalf("%s does not compile (%v)", dir, err)
	}
	for _, p := range all {
		if p.Name != "main" && !strings.Contains(p.PkgPath+"/", "/internal/") {
			public = append(public, p.Types)
		}
	}
	return public
}

func recordRelease(t *testing.T, dir string) {
	var b bytes.Buffer
	z := gzip.NewWriter(&b)
	if err := gcexportdata.WriteBundle(z, token.NewFileSet(), loadPublicPackages(t, dir)); err != nil {
		t.Fatal(err)
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile("testdata/"+filepath.Base(dir)+".api.gz", b.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
}

func readRelease(t *testing.T, file string) []*types.Package {
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	z, err := gzip.NewReader(bytes.NewReader(b))
	if err != nil {
		t.Fatal(err)
	}
	released, err := gcexportdata.ReadBundle(z, token.NewFileSet(), map[string]*types.Package{})
	if err != nil {
		t.Fatal(err)
	}
	return released
}

// onePackage is an importer that knows a single package.
type onePackage struct{ *types.Package }

func (p onePackage) Import(string) (*types.Package, error) { return p.Package, nil }

func compileSource(t *testing.T, path, source string, imported *types.Package) *types.Package {
	t.Helper()
	fset := token.NewFileSet()
	f, err := parser.ParseFile(fset, "p.go", source, 0)
	if err != nil {
		t.Fatal(err)
	}
	conf := types.Config{Importer: onePackage{imported}, IgnoreFuncBodies: true}
	p, err := conf.Check(path, fset, []*ast.File{f}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return p
}
