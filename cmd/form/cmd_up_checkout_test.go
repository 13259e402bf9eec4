package main

import (
	"archive/tar"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
)

func (h *composeHome) runShell(script string) {
	h.t.Helper()
	const commit = "commit() { git add -A; git -c user.name=a -c user.email=a@example.org commit -qm a; }\n"
	if out, err := exec.Command("sh", "-ec", commit+script).CombinedOutput(); err != nil {
		h.t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// expectShipped checks the base names of the files of mounted folders in the pack of shop-web.
func (h *composeHome) expectShipped(want string) {
	h.t.Helper()
	_, c, _ := h.app()
	var names []string
	must(h.t, c.WithStore(h.t.Context(), func(s *store.Store) error {
		root := imagetest.Must(c.ReadPackRoot(h.t.Context(), s, h.service("web").Pack))
		return squashfs.List(imagetest.Must(s.Path(root.Layers[0])), func(f *tar.Header) error {
			if f.Typeflag != tar.TypeDir && strings.Count(f.Name, "/") > 1 {
				names = append(names, path.Base(f.Name))
			}
			return nil
		})
	}))
	slices.Sort(names)
	if strings.Join(names, " ") != want {
		h.t.Errorf("the pack has %s, want %s", names, want)
	}
}

func TestAFreshCloneChangesNothing(t *testing.T) {
	const web = "web: {image: app:1, ports: ['80'], secrets: [s], environment: ['KEY=${APP_KEY:?}'], " +
		"volumes: [./uploads:/uploads, ./data:/data, ./app.db:/app.db, './media:/media:ro', './local.conf:/local.conf:ro', './tls.key:/tls.key:ro']}"
	for name, worker := range map[string]string{"alone": "", "in a shared VM": ", volumes: [./uploads:/u]"} {
		t.Run(name, func(t *testing.T) {
			h := newComposeHome(t)
			h.setServices(web, "worker: {image: app:1, profiles: [more], secrets: [s], environment: ['KEY=x${OTHER}']"+worker+"}")
			h.runShell(`mkdir -p uploads/2019 uploads/empty data media; touch uploads/.gitkeep; git init -q; commit
				echo '*' >.git/info/exclude; printf 'APP_KEY=` + hunter + `\nOTHER=y' >.env; ln -s 2019 uploads/latest
				for f in uploads/2019/photo uploads/own.key data/rows app.db media/film media/m.key local.conf tls.key s; do echo $f >$f; done; chmod +x data/rows`)
			h.expect("up -d --public web --profile more", 0, "web created, worker created")
			h.runShell("git clone -q . second")
			t.Chdir("second")
			h.expect("up -d --profile more", 0, "web unchanged, worker unchanged", "/uploads/2019/photo", "APP_KEY is not set here", "stays public")
			if worker != "" {
				h.expect("up -d", 0, "web unchanged, worker unchanged")
			}
			h.expect("secret get shop-web KEY", 0, hunter)
			h.expect("secret get shop-worker KEY", 0, "xy")
			h.expect("secret get shop-worker s", 0, "s")
			h.expect("secret get shop-web OTHER", api.ExitNotFound, "", "form secret ls")
			if _, out, _ := h.form("secret", "ls", "shop-worker"); !strings.Contains(out, "\nKEY ") {
				t.Errorf("form secret ls lacks the variable:\n%s", out)
			}
			h.expect("up -d --profile more --private web --unset OTHER", 0, "web updated, worker updated", "no longer public")
			h.expect("up -d --profile more", 0, "web unchanged, worker unchanged")
			h.expect("secret get shop-worker KEY", 0, "x")
			if len(reach.PublicPorts(new(h.service("web")))) > 0 {
				t.Error("web is still public")
			}
			h.expect("up -d --unset TYPO", api.ExitUsage, "", "TYPO")
		})
	}
}

func TestVariablesOutliveDown(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("web: {image: app:1, environment: ['KEY=${APP_KEY:?}']}")
	h.expect("up -d", api.ExitUsage, "", "APP_KEY")
	writeProjectFile(t, ".env", "APP_KEY="+hunter)
	h.expect("up -d", 0, "web created")
	h.expect("down", 0, "web deleted")
	must(t, os.Remove(".env"))
	h.expect("up -d", 0, "web created", "keeps its stored value")
	h.expect("secret get shop-web KEY", 0, hunter)
}

func TestACheckoutRemovesOnlyWhatWasDeleted(t *testing.T) {
	h := newComposeHome(t)
	h.setServices("web: {image: app:1, volumes: [./src:/src, './conf:/conf:ro']}")
	h.runShell(`mkdir src conf; for f in src/a src/b src/untracked conf/c conf/d; do echo $f >$f; done
		printf 'photo\nfilm\n' >.gitignore; git init -q; commit; echo 1 >src/photo; echo 2 >conf/film`)
	h.expect("up -d", 0, "web created")
	h.runShell(`git clone -q . full; cd full; echo untracked >>.gitignore; git rm -q src/a src/untracked conf/c; commit; git clone -q --depth 1 "file://$PWD" ../shallow`)
	t.Chdir("shallow")
	h.expect("up -d", 0, "web updated", `deleted from conf: "/conf/c"`)
	h.expectShipped("a b d film photo untracked")
	t.Chdir("../full")
	if code, _, talk := h.form("up", "--dry-run"); code != 0 || !strings.Contains(talk, `deleted from src: "/src/a"`+"\n") {
		t.Errorf("the dry run exits with %d:\n%s", code, talk)
	}
	h.expect("up -d --prune conf", 0, "web updated", `deleted from src: "/src/a"`)
	h.expectShipped("b d photo untracked")
	h.expect("up -d --prune typo", api.ExitUsage, "", "mounts typo")
	t.Chdir("..")
	h.runShell("rm src/photo")
	h.expect("up -d", 0, "web updated", `deleted from src: "/src/photo"`)
	h.expectShipped("a b c d film untracked")
}

func TestAFolderWithoutGitRemembersItsOwnFiles(t *testing.T) {
	h := newComposeHome(t)
	top := imagetest.Must(os.Getwd())
	unpack := func(files string) {
		t.Chdir(top)
		h.runShell("rm -rf shop; mkdir -p shop/src; for f in " + files + "; do echo $f >shop/src/$f; done")
		t.Chdir("shop")
		h.setServices("web: {image: app:1, volumes: [./src:/src]}")
	}
	unpack("a b photo")
	writeProjectFile(t, "compose.override.yaml", "services: {web: {environment: [A=1]}}")
	h.expect("up -d", 0, "web created")
	unpack("a b")
	h.expect("up -d", api.ExitUsage, "", "settings from compose.override.yaml")
	h.expect("up -d -f compose.yaml", 0, "web updated")
	h.runShell("rm src/a")
	h.expect("up -d", 0, "web updated", `deleted from src: "/src/a"`)
	h.expectShipped("b photo")

	writeProjectFile(t, "src/.formignore", "b")
	h.expect("up -d", 0, "web updated", `stay in the volume: "/src/b"`)
	h.expect("up -d", 0, "web unchanged")
}

func TestARotatedVariableStaysRotatedWithoutItsFile(t *testing.T) {
	const service = ": {image: app:1, environment: ['KEY=${KEY}']}"
	h := newComposeHome(t)
	h.setServices("web" + service)
	h.runShell("echo KEY=leaked >.env; printf fresh >fresh; printf third >third")
	h.expect("up -d", 0, "web created")
	h.runShell("rm .env")
	set := func(instance, name, file string) {
		if code, _, talk := h.form("secret", "set", instance, name, "--from-file", file); code != 0 {
			t.Fatal(talk)
		}
	}
	set("shop-web", "KEY", "fresh")
	set("shop-web", "ADDED", "third")
	h.expect("up -d", 0, "web unchanged")
	h.expect("down", 0, "web deleted")
	h.setServices("web"+service, "worker"+service)
	h.expect("up -d", 0, "web created, worker created")
	h.expect("secret get shop-web ADDED", 0, "third")
	h.expect("secret get shop-worker KEY", 0, "leaked") // as from the laptop that has the file

	h.runShell("echo KEY=third >other")
	h.expect("up -d worker --env-file other", 0, "worker updated")
	h.expect("up -d", 0, "web unchanged, worker unchanged")
	h.expect("secret get shop-web KEY", 0, "fresh")
	h.expect("secret get shop-worker KEY", 0, "third")
}
