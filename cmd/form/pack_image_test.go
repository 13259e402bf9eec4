package main

import (
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/store/rootnode"
)

// newBuildingShipper is a shipper that can run build steps.
func newBuildingShipper(t *testing.T) *shipper {
	t.Helper()
	if runtime.GOOS != "linux" || os.Getuid() != 0 {
		t.Skip("needs root on Linux")
	}
	return newShipper(t, imagetest.NewRegistry())
}

func pushAlpine(t *testing.T, u *shipper) {
	t.Helper()
	testtier.NeedSlow(t) // it needs tools that only make test installs
	imagetest.Must(u.registry.Push("library/alpine:3", imagetest.Must(imagetest.Musl())))
}

func TestTheKitNamesTheTrustedPublishers(t *testing.T) {
	u := newShipper(t, imagetest.NewRegistry())
	trusted, member := testKey(9), testKey(5)
	must(u.t, kit.Save(kit.DefaultDir("", os.Getenv), kit.Config{BasePublishers: []string{stmt.KeyOf(trusted).String()}}))
	for name, key := range map[string][]byte{"ours:1": trusted, "node:22": trusted, "traefik:3": member} {
		_, err := u.daemon.Submit(t.Context(), imagetest.Must(stmt.SignBase(key, testNet, stmt.BaseBody{Name: name, CID: somePack}, 1, 1)))
		must(u.t, err)
	}
	u.write("Formfile", "NAME a\nFROM ours:2")
	u.expect(api.ExitNotFound, "did you mean ours:1?", "pack build")

	w := u.shelf()
	defer w.close()
	a, _, _ := u.app()
	for _, b := range imagetest.Must(a.packer(w.s).Swarm.Bases(t.Context())) {
		if b.Trusted != (b.Name != "traefik:3") {
			t.Errorf("base %s: trusted = %v", b.Name, b.Trusted)
		}
	}

	_, _, talk := u.form("key", "device", "add", stmt.KeyOf(testKey(7)).String(), "--name", "ci", "--may", "read")
	_, text, _ := strings.Cut(talk, "FORM_TICKET=")
	text, _, _ = strings.Cut(text, "\n")
	if ticket, err := stmt.ParseTicket(text); err != nil || !slices.Equal(ticket.BasePublishers, []stmt.Key{stmt.KeyOf(trusted)}) {
		t.Errorf("the ticket of a device trusts %v (%v):\n%s", ticket.BasePublishers, err, talk)
	}
}

func TestShipFromAnImage(t *testing.T) {
	u := newBuildingShipper(t)
	u.push("acme/web:1", "1")
	must(u.t, imagetest.Save("web.tar", "web:1", serverImage("1")))
	u.write("Dockerfile", "FROM acme/web:1")
	for _, from := range []string{"acme/web:1", "./web.tar", "./Dockerfile"} {
		u.write("Formfile", "NAME shop\nFROM "+from+"\nMEM 1G\nEXPOSE $PORT public\nENV PATH=/app:$PATH")
		id := u.expect(0, "", "ship")
		u.expectSettings(id, "1 1G 5G [] [80/tcp public] [/start serve] health=true")
		if p := u.packOf(id); len(p.Layers) != 1 || p.Run.Image == "" || p.Run.Env[len(p.Run.Env)-1].Value != "/app:/opt/bin" {
			t.Errorf("FROM %s: %+v", from, p)
		}
	}
}

func TestShipDockerfile(t *testing.T) {
	u := newBuildingShipper(t)
	u.write("My_App/Dockerfile", "FROM scratch AS first\nARG PORT=80\nEXPOSE $PORT\nCOPY . /\nCMD [\"/first\"]\nFROM first\nCMD [\"/last\"]")
	u.write("My_App/Dockerfile.prod", "FROM scratch\nCMD [\"/prod\"]")
	u.write("My_App/.dockerignore", "\ufeff*.key\r\n")
	for _, name := range []string{".env", "left-out.key", "sub/tls.key"} {
		u.write("My_App/"+name, "x")
	}
	u.expect(api.ExitUsage, `".env", "sub/tls.key"; nothing was changed`+"\nhint: list them in .dockerignore", "ship My_App")
	u.write("My_App/.dockerignore", "\ufeff**/*.key\r\n.env\r\n")
	id := u.expect(0, "", "ship My_App")
	u.expectSettings(id, "1 512M 5G [] [80/tcp] [/last] health=false")
	u.expect(0, "updating my-app", "ship My_App/Dockerfile --target first --build-arg PORT=81")
	u.expectSettings(id, "1 512M 5G [] [81/tcp] [/first] health=false")
	t.Chdir("My_App")
	u.expect(api.ExitUsage, "--target first\nhint: --reset drops them", "ship -f Dockerfile.prod")
	u.expect(0, "updating my-app", "ship -f Dockerfile.prod --reset")
	u.expectSettings(id, "1 512M 5G [] [] [/prod] health=false")
}

func TestBuildSecretsReachTheirStep(t *testing.T) {
	u := newBuildingShipper(t)
	pushAlpine(t, u)
	const steps = "FROM alpine:3\nRUN --mount=type=secret,id=token test \"$(cat /run/secrets/token)\" = right\n"
	u.write("docker/Dockerfile", steps)
	u.write("form/Formfile", steps+"NAME a")
	u.write("token", "wrong")
	t.Setenv("TOKEN", "right")
	for _, dir := range []string{"docker", "form"} {
		u.expect(api.ExitFailed, "file:2", "pack build --secret id=token,src=token "+dir)
		u.expect(0, "", "ship --build-secret id=token,env=TOKEN "+dir)
	}
}

func TestDockerfileBuiltTwiceGivesOneCID(t *testing.T) {
	u := newBuildingShipper(t)
	pushAlpine(t, u)
	u.write("Dockerfile", "FROM alpine:3 AS build\nRUN echo built > /out\nFROM alpine:3\nCOPY --from=build /out /\nCOPY page /")
	u.write("page", "1")
	first := u.expect(0, "3 steps (0 cached)", "pack build")
	if again := u.expect(0, "3 steps (0 cached)", "pack build --no-cache"); again != first {
		t.Errorf("two builds gave different CIDs: %s, then %s", first, again)
	}
	u.write("page", "2")
	if u.expect(0, "3 steps (2 cached)", "pack build") == first {
		t.Error("a changed file gives the same pack")
	}
}

func TestOnlyAnImageRequiresTheImagesLabel(t *testing.T) {
	var spec appspec.Spec
	var root rootnode.Root
	for _, root.Run.Image = range []string{"node:22", ""} {
		edit.SetSpecPack(&spec, cid.MustParse(somePack), &root)
		if _, required := spec.Labels[nodelabel.Images]; required != (root.Run.Image != "") {
			t.Errorf("with the image %q the instance requires the labels %v; want the images label only for an image", root.Run.Image, spec.Labels)
		}
	}
}
