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

// heavy lists third-party modules that a package must not depend on, directly or indirectly.
var heavy = []struct{ pkg, module, reason string }{
	{"cmd/form", "github.com/automerge/", "form must build with CGO_ENABLED=0"},
	{"cmd/form", "html/template", "with a template, the linker keeps every exported method"},
	{"cmd/form", "github.com/caddyserver/", "only an ingress orders certificates"},
	{"cmd/form-guest", "github.com/libp2p/go-libp2p/p2p", "the guest's binary must stay small: of libp2p it has the words alone that package crdt uses"},
	{"cmd/form-guest", "github.com/ipfs/boxo", "the guest's binary must stay small"},
	{"cmd/form-guest", "github.com/automerge/", "the guest's binary is static"},
	{"cmd/form-guest", "filippo.io/age", "the guest's binary must stay small: secrets are opened on the host"},
	{"store/rootnode", "github.com/ipld/", "confidential guests link it"},
	{"fogvm/guestwire/guestconfig", "go.etcd.io/bbolt", "confidential guests link it"},
	{"crdt/stmt", "github.com/libp2p/", "statements are verified where libp2p is not"},
	{"crdt/place", "github.com/automerge/", "the core is pure"},
	{"crdt/place/plan/explain", "github.com/automerge/", "the core is pure"},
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
var frontEndOnly = regexp.MustCompile(`"(flag|golang.org/x/term|charm.land/[^"]*|github.com/(spf13|charmbracelet|schollz)/[^"]*|[^"]*/cmd/form/[^"]*)"|` +
	`\bos\.(Getenv|LookupEnv|Environ|ExpandEnv|Getwd|Chdir|UserHomeDir|Args|Exit|Stdin|Stdout|Stderr)\b|\bfilepath\.Abs\b|\bfmt\.Print`)

func TestClientServesEveryFrontEnd(t *testing.T) {
	var files []string
	for _, name := range strings.Fields(`conn/client conn/hosting pack/packs fleet/admin fleet/notify project/deploy
		app/await app/edit app/guests app/keyholder app/lifecycle app/logs app/publish app/readers app/secrets app/ship app/status app/tasks
		data/backups data/checkpoints data/commit data/move data/restore data/rollback`) {
		more, err := filepath.Glob("../../cmd/internal/owner/" + name + "/*.go")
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
