package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// shipper is a user with the default base, in an empty folder, whose pulls all go to one registry.
type shipper struct {
	*home
	registry *imagetest.Registry
}

func newShipper(t *testing.T, registry *imagetest.Registry) *shipper {
	t.Helper()
	t.Cleanup(registry.Close)
	if _, err := exec.LookPath("mksquashfs"); err != nil {
		t.Skip("needs squashfs-tools")
	}
	u := &shipper{newHome(t), registry}
	u.daemon.listen(t)
	u.daemon.word = api.StatusSuccess
	w := u.shelf()
	defer w.close()
	must(u.t, w.s.SetName(formfile.DefaultFrom, w.base, nil))
	t.Setenv(packer.MirrorsVariable, "*="+registry.Host)
	t.Setenv("DOCKER_CONFIG", u.dir)
	t.Chdir(t.TempDir())
	return u
}

func (u *shipper) write(name, text string) {
	u.t.Helper()
	must(u.t, os.MkdirAll(filepath.Dir(name), 0o755))
	must(u.t, os.WriteFile(name, []byte(text), 0o644))
}

func serverImage(release string) v1.Image {
	return imagetest.Must(imagetest.Image(v1.Config{
		Entrypoint: []string{"/start"}, Cmd: []string{"serve"}, Env: []string{"PATH=/opt/bin", "PORT=80"},
		ExposedPorts: map[string]struct{}{"80/tcp": {}}, Healthcheck: &v1.HealthConfig{Test: []string{"CMD", "/check"}},
		Labels: map[string]string{packer.FlagsLabel: "--public 80"}, // must never count as the owner's flags
	}, imagetest.Must(imagetest.Layer(imagetest.Program("start", release)))))
}

// push publishes a release of the server and returns its digest.
func (u *shipper) push(tag, release string) string {
	u.t.Helper()
	img := serverImage(release)
	_, err := u.registry.Push(tag, img)
	must(u.t, err)
	return imagetest.Must(img.Digest()).String()
}

// expect runs a command line, checks its exit code and stderr, and returns its stdout.
func (u *shipper) expect(code int, says, line string, more ...string) string {
	u.t.Helper()
	got, out, talk := u.form(append(strings.Fields(line), more...)...)
	if got != code || !strings.Contains(talk, says) {
		u.t.Fatalf("form %s: exit %d, want %d and %q in:\n%s", line, got, code, says, talk)
	}
	return strings.TrimSpace(out)
}

func (u *shipper) packOf(instance string) *rootnode.Root {
	u.t.Helper()
	w := u.shelf()
	defer w.close()
	root, err := w.s.Pack(u.t.Context(), cid.MustParse(u.spec(instance).Pack))
	must(u.t, err)
	return root
}

// expectSettings compares the settings that flags can change.
func (u *shipper) expectSettings(instance, want string) {
	u.t.Helper()
	r := u.packOf(instance).Run
	got := fmt.Sprintf("%d %s %s %v %v %v health=%v", r.VCPU, ship.FormfileSize(r.MemoryBytes), ship.FormfileSize(r.DiskBytes), r.Volumes, u.spec(instance).Expose, r.Entrypoint, r.Health != nil)
	if got != want {
		u.t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestShipImageFollowsItsTag(t *testing.T) {
	u := newShipper(t, imagetest.NewRegistry())
	first := u.push("library/nginx:latest", "1")
	u.expect(api.ExitNotFound, "--pull missing", "ship nginx --pull never")
	u.expect(api.ExitNotFound, "check the name and the tag", "ship nginx:9")
	id := u.expect(0, first, "ship nginx")
	u.expectSettings(id, "1 512M 5G [] [80/tcp] [/start serve] health=true")
	second := u.push("library/nginx:latest", "2")
	u.expect(0, "is already up to date", "ship nginx --pull missing")
	u.expect(0, "updating nginx", "ship nginx")
	if got := u.packOf(id).Run.Image; !strings.HasSuffix(got, second) {
		t.Errorf("runs %s, want %s", got, second)
	}
	u.expect(0, first, "manage update nginx nginx@"+first)
	u.registry.Close()
	u.expect(0, "using the copy", "ship nginx:latest")
	u.expect(api.ExitUnreachable, "hint: check the network", "ship nginx:latest --pull always")
	u.expect(api.ExitUnreachable, "hint: check the network", "ship redis:7")
}

func TestShipImageWithALogin(t *testing.T) {
	u := newShipper(t, imagetest.NewPrivateRegistry("ann", "correct-horse"))
	u.push("acme/my_shop:1", "1")
	line := "ship " + u.registry.Host + "/acme/my_shop:1"
	u.expect(api.ExitNotAllowed, "docker login "+u.registry.Host, line)
	must(u.t, u.registry.WriteLogin(u.dir))
	if name := u.spec(u.expect(0, "", line)).Name; name != "my-shop" {
		t.Errorf("named %s", name)
	}
}

func TestShipImageFiles(t *testing.T) {
	u := newShipper(t, imagetest.NewRegistry())
	must(u.t, imagetest.Save("saved", "acme/shop:1", serverImage("1")))
	must(u.t, imagetest.Must(layout.Write("My Layout", empty.Index)).AppendImage(serverImage("1")))
	for arg, want := range map[string]string{"saved": "shop", "My Layout": "my-layout"} {
		if name := u.spec(u.expect(0, "sha256:", "ship", arg)).Name; name != want {
			t.Errorf("%s is named %s", arg, name)
		}
	}
	saved := string(imagetest.Must(os.ReadFile("saved")))
	if code, _, talk := u.formWithStdin(saved, "ship", "-"); code != 0 || !strings.Contains(talk, "shop is already up to date") {
		t.Errorf("from standard input: exit %d, %s", code, talk)
	}
	u.write("cut.tar", saved[:700])
	u.expect(api.ExitUsage, "hint: ", "ship cut.tar")
	u.expect(api.ExitUsage, "hint: ", "ship -")
}

func TestMistypedNamesRunNoImage(t *testing.T) {
	u := newShipper(t, imagetest.NewRegistry())
	for _, repository := range []string{"apps/wbe", "library/wep", "library/redis", "library/nginx"} {
		u.push(repository+":latest", "1")
	}
	u.write("apps/web/README", "")
	u.write("redis/README", "")
	w := u.shelf()
	w.pack("one", "a", nil)
	own := w.pack("one", "a", func(r *rootnode.Root) { r.Name = "nginx" })
	w.close()
	u.expect(api.ExitNotFound, "did you mean apps/web?", "ship apps/wbe")
	u.expect(api.ExitNotFound, "add its tag: apps/wbe:latest", "pack build apps/wbe")
	u.expect(api.ExitNotFound, "did you mean web?", "ship wep")
	u.expect(api.ExitNotFound, "redis/Formfile does not exist", "ship redis")
	if got := u.spec(u.expect(0, "nginx:latest", "ship nginx")).Pack; got != own {
		t.Errorf("ship used %s instead of the local pack", got)
	}
	if n := u.registry.TotalDownloads(); n > 0 {
		t.Errorf("%d downloads", n)
	}
}

func TestUpdatesKeepEarlierFlags(t *testing.T) {
	u := newShipper(t, imagetest.NewRegistry())
	u.push("acme/db:1", "1")
	u.push("acme/db:2", "2")
	id := u.expect(0, "", "ship acme/db:1 --memory 1g --cpus 2 --disk 9 --volume /data:20G --public 80 --expose 53/udp")
	u.expect(0, "is already up to date", "ship acme/db:1")
	u.expect(0, "keeps the flags of earlier ships: --cpus 2", "ship acme/db:2 --memory 2G --volume /data/ --volume /logs")
	u.expectSettings(id, "2 2G 9G [/data 20G /logs 5G] [53/udp 80/tcp public] [/start serve] health=true")

	u.change(id, func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
	u.expect(0, "", "manage update db --cpus 4 --command debug")
	u.expectSettings(id, "4 2G 9G [/data 20G /logs 5G] [53/udp 80/tcp public] [/start debug] health=true")
	flagged := u.spec(id)
	if flagged.Phase != appspec.PhaseStopped || flagged.Replicas != 1 {
		t.Errorf("%d replicas, %s", flagged.Replicas, flagged.Phase)
	}

	u.expect(0, "no longer has VOLUME /data, /logs", "ship acme/db:2 --reset")
	u.expectSettings(id, "1 512M 5G [] [80/tcp] [/start serve] health=true")
	plain := u.spec(id).Pack
	u.expect(0, "", "ship "+flagged.Pack)
	u.expect(api.ExitUsage, "add: --volume /data:20G --volume /logs:5G", "ship "+plain)
	u.expect(0, "no longer has VOLUME /data, /logs", "update db --volume /data:off --volume /logs:off")
	u.expect(0, "to set them again: form update db --command debug --cpus 4", "ship "+plain)
	if got := u.spec(id).Pack; got != plain {
		t.Errorf("shipping a CID without flags gave pack %s, want the same CID", got)
	}
}

func TestWorkerDoesNotWaitForTheServersPorts(t *testing.T) {
	u := newShipper(t, imagetest.NewRegistry())
	u.push("acme/web:1", "1")
	id := u.expect(0, "listens there too, add: --expose 80/tcp", "ship acme/web:1 --name worker --command", `work "it's"`)
	u.expect(0, "is already up to date", "ship acme/web:1 --name worker")
	u.expectSettings(id, "1 512M 5G [] [] [/start work it's] health=false")
	u.expect(0, "", "ship acme/web:1 --name worker --entrypoint= --expose 9000")
	u.expectSettings(id, "1 512M 5G [] [9000/tcp] [work it's] health=false")

	w := u.shelf()
	pack := w.pack("one", "a", func(r *rootnode.Root) { r.Run.VCPU, r.Run.Expose = 3, []rootnode.Port{{Port: 80, Proto: "tcp"}} })
	w.close()
	u.expectSettings(u.expect(0, "", "ship --name job --command work "+pack), "3 256M 5G [] [] [work] health=false")
	u.expect(0, "", "ship "+pack)
	u.expect(0, "form update web --cpus 3", "ship acme/web:1")
}

func TestImagePacksAreShownAndPruned(t *testing.T) {
	u := newShipper(t, imagetest.NewRegistry())
	digest := u.push("acme/web:1", "1")
	u.push("acme/web:2", "2")
	one, two := u.expect(0, "", "pack build acme/web:1"), u.expect(0, "", "pack build acme/web:2")
	for line, want := range map[string]string{
		"pack ls": "acme/web:2", "pack ls --json": digest, "pack inspect " + one: digest, "pack diff " + one + " " + two: "~ image: ",
	} {
		if out := u.expect(0, "", line); !strings.Contains(out, want) {
			t.Errorf("%s lacks %q:\n%s", line, want, out)
		}
	}
	u.expect(0, "freed", "pack prune --keep 0")
	u.expect(api.ExitNotFound, "", "pack build acme/web:1 --pull never")
	if again := u.expect(0, "", "pack build acme/web:1 --pull missing"); again != one {
		t.Errorf("pulling the image again gave pack %s, want %s", again, one)
	}
}

func TestFilesOfImagePacksDoNotDependOnTheBase(t *testing.T) {
	h := newHome(t)
	_, c, _ := h.app()
	w := h.shelf()
	defer w.close()
	newer := imagetest.Must(w.s.PutBase(t.Context(), rootnode.Base{Name: "test:2", Kernel: w.image("kernel", "k2"), Rootfs: w.image("rootfs", "r2")}, h.owner))
	for _, tc := range []struct {
		from, to string
		base     cid.Cid
		want     int
	}{{"node", "node", newer, packs.SameFiles}, {"", "", newer, packs.OtherFiles}, {"", "node", w.base, packs.OtherFiles}, {"node", "", w.base, packs.OtherFiles}} {
		present := w.pack("one", "a", func(r *rootnode.Root) { r.Run.Image = tc.from })
		next := cid.MustParse(w.pack("one", "a", func(r *rootnode.Root) { r.Run.Image, r.Base = tc.to, tc.base }))
		if got, err := packs.Compare(t.Context(), c, w.s, present, next, imagetest.Must(w.s.Pack(t.Context(), next))); err != nil || got != tc.want {
			t.Errorf("%+v: %d, %v", tc, got, err)
		}
	}
}

func skipUnlessCanCommit(t *testing.T) {
	if _, err := exec.LookPath("mksquashfs"); err != nil || os.Getuid() != 0 {
		t.Skip("needs root and squashfs-tools")
	}
}
