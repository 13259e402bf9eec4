package checkout_test

import (
	"encoding/json"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
)

// originHelpers make an app with the given files, and commit a folder.
const originHelpers = `set -e
export GIT_CONFIG_GLOBAL=/dev/null GIT_CONFIG_SYSTEM=/dev/null GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@example.org GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@example.org
app() { d=$1; shift; mkdir -p $d; for f in Dockerfile "$@"; do echo "$d" >$d/$f; done; }
commit() { git -C $1 init -q; git -C $1 add -A; git -C $1 commit -q --allow-empty -m "$1"; }
remote() { git -C $1 remote remove origin 2>/dev/null || true; git -C $1 remote add origin $2; }
shallow() { git clone -q --depth 1 file://$PWD/$1 $2; }
`

func TestOriginTellsAppsApart(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("needs git")
	}
	const ssh, https = "git@github.com:acme/shop.git", "https://ci:token@github.com/Acme/shop/"
	for name, tt := range map[string]struct {
		before, after string // scripts around the first ship, which is from shop/web
		dir, machine  string // of the second ship
		isSame        bool
	}{
		"a large edit":               {"", "rm shop/web/*; app shop/web a.go b.go", "shop/web", "laptop", true},
		"a moved folder":             {"", "mv shop store; app store/web new.py", "store/web", "laptop", true},
		"a link to the folder":       {"", "ln -s shop link", "link/web", "laptop", true},
		"a second laptop":            {"", "app src/web cart.py pay.py a.py b.py c.py", "src/web", "other", true},
		"an app beside it":           {"", "app blog/web cart.py pay.py main.py", "blog/web", "laptop", false},
		"another app, elsewhere":     {"", "app blog/web post.py feed.py main.py", "blog/web", "other", false},
		"another app, after a move":  {"", "mv shop store; app blog/web post.py feed.py", "blog/web", "laptop", false},
		"a first commit":             {"", "commit shop", "shop/web", "laptop", true},
		"a history begun anew":       {"commit shop", "rm -rf shop/.git; touch shop/a; commit shop", "shop/web", "laptop", true},
		"an export without git":      {"commit shop", "mkdir ci; cp -r shop/web ci", "ci/web", "other", true},
		"a clone with a large edit":  {"commit shop", "git clone -q shop new; rm new/web/*; app new/web a.go", "new/web", "laptop", true},
		"a shallow clone":            {"commit shop; commit shop", "shallow shop ci; rm ci/web/*.py; app ci/web a.go", "ci/web", "laptop", true},
		"SSH and HTTPS":              {"commit shop; commit shop; remote shop " + ssh, "shallow shop ci; remote ci " + https, "ci/web", "other", true},
		"a fork":                     {"commit shop; remote shop " + ssh, "git clone -q shop new; remote new git@host:ann/mine", "new/web", "other", true},
		"git mv":                     {"commit shop", "mkdir shop/apps; git -C shop mv web apps", "shop/apps/web", "other", true},
		"one repository, two apps":   {"commit .", "app blog/web cart.py pay.py main.py", "blog/web", "other", false},
		"two repositories":           {"commit shop", "app blog/web cart.py pay.py main.py; commit blog", "blog/web", "other", false},
		"two in one workspace of CI": {"commit shop; remote shop " + ssh, "rm -rf shop/.git; touch shop/a; commit shop; remote shop h:acme/blog", "shop/web", "laptop", false},
		"a shallow clone of another": {
			"commit shop; remote shop " + ssh, "app blog/web cart.py pay.py; commit blog; commit blog; shallow blog ci; remote ci h:acme/blog", "ci/web", "other", false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			top := t.TempDir()
			read := func(script, dir, machine string) checkout.Origin {
				cmd := exec.CommandContext(t.Context(), "sh", "-c", script)
				cmd.Dir = top
				if out, err := cmd.CombinedOutput(); err != nil {
					t.Fatalf("%v: %s", err, out)
				}
				o, err := checkout.ReadOrigin(t.Context(), machine, filepath.Join(top, dir), filepath.Join(top, dir, "Dockerfile"))
				if err != nil {
					t.Fatal(err)
				}
				return o
			}
			stored := func(o checkout.Origin) (out checkout.Origin) {
				text, err := json.Marshal(o)
				if err != nil || json.Unmarshal(text, &out) != nil || strings.Contains(string(text), "token") {
					t.Fatalf("%v: %s", err, text)
				}
				return out
			}
			first := stored(read(originHelpers+"app shop/web cart.py pay.py main.py\n"+tt.before, "shop/web", "laptop"))
			second := read(originHelpers+tt.after, tt.dir, tt.machine)
			if got := second.Continues(first, false); got != tt.isSame {
				t.Fatalf("the same app: %v, want %v\n%+v %+v\n%+v %+v", got, tt.isSame, first, first.Git, second, second.Git)
			}
			if joined := stored(second.JoinedWith(first)); tt.isSame && (!second.Continues(joined, false) || joined.PlaceOn("laptop").Dir == "") {
				t.Errorf("after the second ship, the origin is %+v", joined)
			}
		})
	}
}

func TestOriginTellsBareProjectsApartByTheirServices(t *testing.T) {
	read := func(machine string, services ...string) checkout.Origin {
		dir := t.TempDir()
		o, err := checkout.ReadOrigin(t.Context(), machine, dir, filepath.Join(dir, "compose.yaml"), services...)
		if err != nil {
			t.Fatal(err)
		}
		return o
	}
	blog := read("laptop", "ghost", "mysql")
	if !read("other", "ghost", "mysql", "redis").Continues(blog, false) {
		t.Error("a project with a further service seems to be another")
	}
	if read("other", "espocrm", "mysql").Continues(blog, false) {
		t.Error("two projects with a database seem to be one")
	}
}
