package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/deploy"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
)

// expectNotes checks the uploads and the removed files of the first seed of shop-web.
func (h *composeHome) expectNotes(want string) {
	h.t.Helper()
	_, c, _ := h.app()
	must(h.t, c.WithStore(h.t.Context(), func(s *store.Store) error {
		root, layers, err := ship.FetchLayers(h.t.Context(), c, s, h.service("web").Pack)
		must(h.t, err)
		n, err := checkout.Shipped{Layers: layers, Path: root.Run.Data.Seeds[0].Source}.ReadNotes(h.t.Context())
		if got := fmt.Sprintf("%s %s", n.Uploads, n.Removed); got != want {
			h.t.Errorf("uploads and removed files: %s, want %s", got, want)
		}
		return err
	}))
}

func (h *composeHome) mustRun(args ...string) {
	h.t.Helper()
	if code, _, talk := h.form(args...); code != 0 {
		h.t.Fatalf("form %s: exit %d\n%s", args, code, talk)
	}
}

func TestARollbackDeletesOnlySources(t *testing.T) {
	for name, script := range map[string]string{"without git": ":", "untracked": "echo 1 >src/tracked; git init -q; commit"} {
		t.Run(name, func(t *testing.T) {
			h := newComposeHome(t)
			h.setServices("web: {image: app:1, volumes: [./src:/src]}")
			writeProjectFile(t, "src/first", "1")
			h.expect("up -d", 0, "web created")
			h.runShell(script + "; mkdir src/d; echo 1 >src/d/photo; echo 1 >src/film; echo 1 >src/broken.php")
			h.expect("up -d", 0, "web updated")
			h.expectNotes("[d/photo film] []")
			h.expect("up -d", 0, "web unchanged")

			h.mustRun("rollback", "shop-web")
			h.runShell("rm src/film")
			h.expect("up -d", 0, "web updated", `deleted from src: "/src/film"`)
			h.expectNotes("[d/photo] [film]")
			h.expect("up -d", 0, "web unchanged")
		})
	}
}

func TestAShipKeepsTheSSHKeysOfOtherKits(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("web: {image: app:1}")
	one, two := imagetest.Must(keystore.AuthorizedKey(testKey(5))), imagetest.Must(keystore.AuthorizedKey(testKey(6)))
	upFrom := func(kit, key, done string, want ...string) {
		t.Helper()
		t.Setenv("FORM_CONFIG", h.dir+"/"+kit)
		if key != "" {
			key = fmt.Sprintf("ssh-keys = [%q]", key)
		}
		writeProjectFile(t, h.dir+"/"+kit+"/config.toml", key+"\n")
		h.expect("up -d", 0, "web "+done)
		if !slices.Equal(h.service("web").SSHKeys[1:], want) {
			t.Errorf("the further keys are %q, want %q", h.service("web").SSHKeys[1:], want)
		}
	}
	upFrom("a", one, "created", one)
	upFrom("b", "", "unchanged", one)
	upFrom("b", two, "updated", two, one)
	upFrom("a", one, "unchanged", two, one)
	upFrom("a", "", "updated", two)
	h.mustRun("manage", "update", "shop-web", "--ssh-key", "none")
	upFrom("c", "", "unchanged")
	h.mustRun("manage", "update", "shop-web", "--ssh-key", one)
	upFrom("c", "", "updated")
}

func TestALostEnvFileChoosesNoOtherProject(t *testing.T) {
	h := newComposeHome(t)
	writeProjectFile(t, "clone/compose.yaml", "services: {web: {image: app:1}}")
	t.Chdir("clone")
	writeProjectFile(t, "live.yaml", "services: {web: {image: app:2}, x: {image: app:1, profiles: [more]}}")
	writeProjectFile(t, ".env", "COMPOSE_PROJECT_NAME=shop\nCOMPOSE_FILE=live.yaml\nCOMPOSE_PROFILES=more")
	h.expect("up -d", 0, "web created, x created")
	h.runShell("rm .env")
	h.expect("up -d", api.ExitUsage, "", "add -p shop")
	h.expect("up -d -p shop --remove-orphans", api.ExitUsage, "", "use -f live.yaml")
	h.expect("up -d -p shop -f live.yaml --remove-orphans", 0, "web unchanged")
	h.expect("up -d -p shop -f compose.yaml", 0, "web updated")
	h.expect("up -d -p shop", 0, "web unchanged")
	h.expect("up -d -p clone", 0, "clone-web created")
	h.expect("up -d", 0, "clone-web unchanged")
}

func TestAFolderWithAnotherNameMakesNoSilentCopy(t *testing.T) {
	h := newComposeHome(t)
	for _, dir := range []string{"shop", "clone"} {
		writeProjectFile(t, dir+"/compose.yaml", "services: {web: {image: app:1, ports: ['80'], x-formation: {domain: shop.example.org}}}")
	}
	h.expect("up -d -f shop/compose.yaml", 0, "web created")
	h.expect("up -d -f clone/compose.yaml", api.ExitUsage, "", "has its domain shop.example.org")
	writeProjectFile(t, "clone/compose.yaml", "services: {web: {image: app:1}}")
	h.expect("up -d -f clone/compose.yaml", 0, "clone-web created", "add -p shop")
}

func TestAMachineWithoutACacheDeploysAMovedTag(t *testing.T) {
	h := newComposeHome(t)
	u := shipper{h.home, imagetest.NewRegistry()}
	t.Cleanup(u.registry.Close)
	t.Setenv(packer.MirrorsVariable, "*="+u.registry.Host)
	h.setServices("web: {image: web}")
	u.push("library/web:latest", "1")
	h.expect("up -d", 0, "web created")
	u.push("library/web:latest", "2")
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	h.expect("up -d", 0, "web updated")
}

func TestALostBuildArgumentIsRefused(t *testing.T) {
	u := newShipper(t, imagetest.NewRegistry())
	u.push("library/nginx:latest", "1")
	u.write("Dockerfile", "FROM nginx\nARG SHOP_URL=localhost\nENV URL=$SHOP_URL\n")
	const ship = "ship --name web --build-arg SHOP_URL"
	u.expect(0, "shipped", ship)
	t.Setenv("SHOP_URL", "example.org")
	u.expect(0, "updating", ship)
	must(t, os.Unsetenv("SHOP_URL"))
	u.expect(api.ExitUsage, "--build-arg SHOP_URL=VALUE", ship)
	u.expect(api.ExitUsage, "nothing was changed", "ship --name web")
	u.expect(0, "updating", "ship --name web --reset")
}

func TestANewLaptopKeepsTheFilesOfAnUnchangedFormfile(t *testing.T) {
	busybox, err := exec.LookPath("busybox")
	if err != nil || exec.Command("ldd", busybox).Run() == nil {
		t.Skip("SKIP: apt-get install busybox-static")
	}
	u := newShipper(t, imagetest.NewRegistry())
	u.write("busybox", string(imagetest.Must(os.ReadFile(busybox))))
	u.write("a", "1")
	u.write("Formfile", `NAME web
FROM scratch
COPY --chmod=755 busybox a /
RUN ["/busybox", "dd", "if=/dev/urandom", "of=/salt", "count=1"]
ENTRYPOINT ["/a"]`)
	id := u.expect(0, "shipped", "ship")
	t.Setenv("XDG_CACHE_HOME", u.dir+"/new")
	u.expect(0, "keeps its files", "ship")
	u.expect(0, "already up to date", "ship")
	for _, step := range [][2]string{{"1", "ship --no-cache"}, {"2", "ship"}} {
		before := u.spec(id).Pack
		u.write("a", step[0])
		u.expect(0, "updating", step[1])
		if u.spec(id).Pack == before {
			t.Errorf("%q has kept the pack", step)
		}
	}
}

func TestDownForgetsNoOverrideAndNeedsNoVariable(t *testing.T) {
	for _, variables := range []string{"[]", "['A=${PW:?}']"} {
		h := newComposeHome(t)
		h.setServices("web: {image: app:1, environment: " + variables + "}")
		writeProjectFile(t, "live.yaml", "services: {web: {environment: [AUTH=on]}}")
		writeProjectFile(t, "values", "PW=1")
		h.expect("up -d -f compose.yaml -f live.yaml --env-file values", 0, "web created")
		h.expect("down", 0, "web deleted")
		h.expect("up -d", api.ExitUsage, "", "settings from live.yaml")
	}
}

func TestAKeptVariableRevertsNoConcurrentChange(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("web: {image: app:1, environment: ['A=${ONE}', 'B=${TWO}']}")
	_, c, _ := h.app()
	with := func(environ ...string) deploy.UpRequest {
		return deploy.UpRequest{Project: imagetest.Must(deploy.Load(t.Context(), compose.Options{Environ: environ}))}
	}
	_, _, err := deploy.Up(t.Context(), c, with("ONE=0", "TWO=0"))
	must(t, err)
	var raced atomic.Bool
	_, _, err = deploy.Up(progress.WithObserver(t.Context(), func(e progress.Event) {
		if e.Text == "starting shop" && !raced.Swap(true) {
			_, _, err := deploy.Up(t.Context(), c, with("TWO=2"))
			must(t, err)
		}
	}), c, with("ONE=1"))
	must(t, err)
	h.expect("secret get shop-web A", 0, "1")
	h.expect("secret get shop-web B", 0, "2")
}

func TestDownKeepsTheMountedFilesThatACheckoutLacks(t *testing.T) {
	h := newComposeHome(t)
	for _, checkout := range []string{"first", "second"} {
		writeProjectFile(t, checkout+"/compose.yaml", "name: shop\nservices: {web: {image: app:1, volumes: ['./site:/site:ro']}}")
		writeProjectFile(t, checkout+"/site/index.html", "hello")
	}
	writeProjectFile(t, "first/site/photo.jpg", "tulips")
	h.expect("up -d -f first/compose.yaml", 0, "web created")
	before := h.service("web").Pack
	h.expect("down -f second/compose.yaml", 0, "web deleted")
	h.expect("up -d -f second/compose.yaml", 0, "web created", `this checkout lacks: "/site/photo.jpg"`)
	if after := h.service("web").Pack; after != before {
		t.Errorf("the service has the pack %q, want %q", after, before)
	}
}
