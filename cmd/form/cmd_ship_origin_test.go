package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/imagetest"
)

// newBuilder is a shipper whose Dockerfiles can start FROM nginx.
func newBuilder(t *testing.T) *shipper {
	u := newShipper(t, imagetest.NewRegistry())
	u.push("library/nginx:latest", "1")
	return u
}

func (u *shipper) writeApp(dir, version string) {
	u.write(filepath.Join(dir, "Dockerfile"), "FROM nginx\nENV VERSION="+version+"\n")
}

// addDelegate lets a limited key ship to an instance.
func (u *shipper) addDelegate(instance string) (use func()) {
	file, key := filepath.Join(u.dir, "ci.key"), stmt.KeyOf(testKey(7)).String()
	must(u.t, keystore.Save(file, testKey(7), nil))
	u.expect(0, "", "key device add "+key+" --name ci")
	u.expect(0, "", "manage delegate "+instance+" "+key)
	return func() {
		u.t.Setenv("FORM_KEY_FILE", file)
		u.t.Setenv("FORM_OWNER", stmt.KeyOf(u.owner).String())
	}
}

func TestAnotherFolderOfTheSameNameIsRefused(t *testing.T) {
	u := newBuilder(t)
	u.writeApp("shop/web", "shop1")
	u.writeApp("blog/web", "blog1")
	id := u.expect(0, "shipped", "ship shop/web")
	shop := u.spec(id)
	u.expect(api.ExitUsage, "shop/web, and the folder", "ship blog/web")
	u.expect(api.ExitUsage, "nothing was changed\nhint: to run it as a second app", "ship blog/web")
	if u.spec(id).Generation != shop.Generation {
		t.Fatal("the refused ship has changed the instance")
	}
	for _, raw := range u.daemon.Held() {
		if bytes.Contains(raw, []byte("shop/web")) {
			t.Fatal("a statement has the folder's path")
		}
	}

	u.writeApp("copy/web", "shop1")
	u.expect(0, "already up to date", "ship copy/web")
	u.writeApp("copy/web", "copy2")
	u.expect(api.ExitUsage, "another app", "ship copy/web")

	must(t, os.Rename("shop", "store"))
	u.expect(0, "already up to date", "ship store/web")
	if u.spec(id).Pack != shop.Pack {
		t.Error("the pack depends on its folder")
	}
	u.expect(api.ExitUsage, "store/web, and the folder", "ship blog/web")
	if u.expect(0, "shipped", "ship blog/web --name web-2") == id {
		t.Error("another name has updated the instance")
	}
	u.expect(0, "updating", "ship blog/web --name web")
	u.expect(api.ExitUsage, "another app", "ship store/web")
	u.expect(0, "updating", "update web store/web")
	u.writeApp("store/web", "shop2")
	u.expect(0, "updating", "ship store/web")
}

func TestAPackThatWasBuiltHereHasTheOriginOfItsSource(t *testing.T) {
	u := newBuilder(t)
	u.push("blog/web:1", "blog")
	u.writeApp("shop/web", "shop1")
	u.writeApp("blog/web", "blog1")
	build := func(source string) string { return u.expect(0, "", "pack build "+source) }
	first := build("shop/web")
	u.expect(0, "shipped", "ship "+first)
	for _, other := range []string{"blog/web", "blog/web:1"} {
		u.expect(api.ExitUsage, "another app", "ship "+build(other))
	}
	u.writeApp("shop/web", "shop2")
	u.expect(0, "updating", "ship "+build("shop/web"))
	u.expect(0, "updating", "ship "+first)
	u.expect(0, "updating", "ship "+build("blog/web")+" --name web")
	u.expect(api.ExitUsage, "another app", "ship "+first)
	must(t, os.RemoveAll("shop"))
	u.expect(0, "updating", "ship "+first)
}

func TestAnInstanceWithoutAnOriginTakesTheNext(t *testing.T) {
	u := newBuilder(t)
	u.writeApp("shop/web", "shop1")
	u.writeApp("blog/web", "blog1")
	id := u.expect(0, "shipped", "ship shop/web")
	u.change(id, func(s *appspec.Spec) { s.Origin = "" })
	u.expect(0, "already up to date", "ship shop/web")
	u.expect(api.ExitUsage, "another app", "ship blog/web")
}

func TestADelegateChecksTheOriginAndKeepsTheFlags(t *testing.T) {
	u := newBuilder(t)
	const stages = "FROM nginx AS prod\nENV STAGE=prod\nFROM nginx\nENV STAGE=dev\n"
	u.write("shop/web/Dockerfile", stages)
	u.writeApp("blog/web", "blog1")
	u.expect(0, "shipped", "ship shop/web")
	useDelegate := u.addDelegate("web")
	u.expect(0, "updating", "ship shop/web --target prod")
	useDelegate()
	u.write("shop/web/Dockerfile", strings.ReplaceAll(stages, "=prod", "=prod2"))
	u.expect(0, "--target prod", "ship shop/web")
	u.expect(api.ExitUsage, "another app", "ship blog/web")
}

func TestAnotherImageOfTheSameNameIsRefused(t *testing.T) {
	u := newBuilder(t)
	for _, tag := range []string{"shop/web:1", "shop/web:2", "blog/web:1"} {
		u.push(tag, tag)
	}
	must(t, imagetest.Save("shop.tar", "shop/web:3", serverImage("3")))
	must(t, imagetest.Save("blog.tar", "blog/web:3", serverImage("4")))
	u.writeApp("web", "1")
	u.expect(0, "shipped", "ship shop/web:1")
	u.expect(0, "updating", "ship docker.io/shop/web:2")
	u.expect(0, "updating", "ship shop.tar")
	for _, other := range []string{"blog/web:1", "blog.tar", "./web"} {
		u.expect(api.ExitUsage, "web came from the image shop/web", "ship "+other)
	}
	u.expect(0, "updating", "update web blog/web:1")
	u.expect(0, "updating", "ship blog.tar")
}

func TestShipsKeepTheFlagsOfTheBuild(t *testing.T) {
	u := newBuilder(t)
	u.write("web/Dockerfile", "FROM nginx AS prod\nENV BUILT=prod\nFROM nginx\nENV BUILT=last\n")
	u.write("web/deploy/Dockerfile.live", "FROM nginx AS prod\nENV BUILT=live\nFROM nginx\nENV BUILT=live-last\n")
	u.write("Dockerfile.far", "FROM nginx\nARG V=far\nENV BUILT=$V\n")
	far := imagetest.Must(filepath.Abs("Dockerfile.far"))
	id := u.expect(0, "shipped", "ship web --target prod")
	for _, step := range []struct{ command, refusal, built string }{
		{"ship web", "", "prod"},
		{"update web --memory 1G", "", "prod"},
		{"ship web -f web/deploy/Dockerfile.live", "", "live"},
		{"ship web", "", "live"},
		{"update web ./web", "", "live"},
		{"ship web -f web/Dockerfile", "", "prod"},
		{"ship web", "", "prod"},
		{"ship web --reset", "", "last"},
		{"ship web", "", "last"},
		{"ship web -f Dockerfile.far --build-arg V=tulip --build-arg UNUSED=1", "", "tulip"},
		{"ship web", "give it again: --build-arg V=VALUE\n", "tulip"},
		{"ship web --build-arg V=rose", "", "rose"},
		{"ship web --reset -f " + far, "", "far"},
		{"ship web", "name that file again with -f", "far"},
	} {
		if step.refusal == "" {
			u.expect(0, "", step.command)
		} else {
			u.expect(api.ExitUsage, step.refusal, step.command)
		}
		got := ""
		for _, v := range u.packOf(id).Run.Env {
			if v.Key == "BUILT" {
				got = v.Value
			}
		}
		if flags := strings.Join(u.spec(id).Build, " "); got != step.built || strings.Contains(flags, "tulip") || strings.Contains(flags, filepath.Dir(far)) {
			t.Fatalf("after form %s, the pack has %q, want %q; the spec has %q", step.command, got, step.built, flags)
		}
	}
}

func TestAFolderNeedsNoDefaultFileOnceItHasNamedOne(t *testing.T) {
	u := newBuilder(t)
	u.write("web/Dockerfile.prod", "FROM nginx\nENV A=1\n")
	built := u.expect(0, "", "pack build web -f web/Dockerfile.prod")
	if u.spec(u.expect(0, "shipped", "ship ./web -f web/Dockerfile.prod")).Pack != built {
		t.Error("form ship and form pack build make different packs")
	}
	t.Chdir("web")
	u.expect(0, "already up to date", "ship")
	must(t, os.Rename("Dockerfile.prod", "Dockerfile"))
	u.expect(api.ExitUsage, "was built with -f Dockerfile.prod", "ship")
	u.expect(0, "already up to date", "ship -f Dockerfile")
	u.expect(0, "already up to date", "ship")
}

func TestChangesWaitUnlessToldNotTo(t *testing.T) {
	u := newBuilder(t)
	u.writeApp("web", "1")
	u.daemon.word, u.daemon.reason = api.StatusFailure, "it crashes"
	for _, command := range []string{"ship ./web", "update web --env A=1", "update web --memory 1G", "env set web A=2", "rollback web",
		"scale web 3", "scale web --memory 2G", "restart web", "start web"} {
		for flag, want := range map[string]int{"": api.ExitFailed, "--wait=all": api.ExitFailed, "--no-wait": api.ExitOK} {
			code, out, talk := u.formAsTyped("", strings.Fields(command+" "+flag)...)
			if code != want || out == "" || code != api.ExitOK && !strings.Contains(talk, "it crashes") {
				t.Errorf("form %s %s: exit %d, want %d: %s%s", command, flag, code, want, out, talk)
			}
		}
	}
}

func TestEachCommandThatCanWaitDoesSoByDefault(t *testing.T) {
	var check func(c *cobra.Command)
	check = func(c *cobra.Command) {
		if f := c.Flag("wait"); f != nil && (c.Flag("no-wait") == nil || c.Name() != "up" && f.DefValue != waitReady && f.DefValue != "true") {
			t.Errorf("%s has --wait=%q by default, or lacks --no-wait", c.CommandPath(), f.DefValue)
		}
		for _, sub := range c.Commands() {
			check(sub)
		}
	}
	check(newRootCommand(&app{getenv: os.Getenv}))
}

func TestCommandsWaitForTheVMs(t *testing.T) {
	for command, text := range map[string]string{
		"stop web": "web has not stopped", "scale web 1": "a removed replica of web has not stopped", "node drain": "web/1 is draining",
		"secret set web KEY": "timed out",
	} {
		h := newHome(t)
		id := h.addInstance(appspec.Spec{Name: "web", Replicas: 2})
		h.daemon.word = api.StatusSuccess
		h.daemon.claims = func(s appspec.Spec) []crdt.Claim {
			ready := crdt.Claim{Instance: id, Node: stmt.KeyOf(testKey(9)), Phase: crdt.ClaimRunning, Ready: true, Pack: s.Pack, SpecGeneration: s.Generation}
			return []crdt.Claim{ready, {Instance: id, Slot: 1, Node: h.daemon.Self(api.Caller{}).Node.Key, Phase: crdt.ClaimDraining}}
		}
		if code, _, talk := h.formAsTyped("tulip", strings.Fields(command+" --timeout 2s")...); code != api.ExitTimeout || !strings.Contains(talk, text) {
			t.Errorf("form %s: exit %d: %s", command, code, talk)
		}
	}
}

func TestAnUpdateDoesNotFailForAnEarlierUndo(t *testing.T) {
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.change(h.daemon.View().InstancesOf(stmt.KeyOf(h.owner))[0].ID, func(s *appspec.Spec) {
		previous := *s
		s.Env = map[string]string{"A": "broken"}
		must(t, s.SetFallback(&previous, nil, time.Minute))
	})
	h.daemon.word, h.daemon.reason = api.StatusFailure, "the release was undone, because it failed: it exits"
	h.daemon.code = codes.Undone
	h.daemon.claims = func(s appspec.Spec) []crdt.Claim {
		return []crdt.Claim{{
			Instance: s.ID, Node: stmt.KeyOf(testKey(9)), Phase: crdt.ClaimRunning, Ready: true, Pack: s.Pack,
			Release: crdt.ReleaseState{Trial: s.Fallback.From, Undone: "it exits"},
		}}
	}
	h.wantMessage("update web --label zone=a --wait", api.ExitOK, "runs its previous release")
	h.wantMessage("update web --env A=broken --wait", api.ExitFailed, "the previous release serves", "form disk rollback web")
}
