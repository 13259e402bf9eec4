package packer

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

func TestMain(m *testing.M) {
	SandboxMain()
	// The race detector delays the exit of each sandbox by a second.
	if err := os.Setenv("GORACE", "atexit_sleep_ms=0"); err != nil {
		panic(err)
	}
	m.Run()
}

func writeFiles(t *testing.T, dir string, files map[string]string) string {
	t.Helper()
	for name, text := range files {
		must(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
	return dir
}

// newBuilder is newPacker with a key of its own, and a cache that builds may fill.
func newBuilder(t *testing.T, images ...string) *Packer {
	p := newPacker(t, nil, images...)
	_, key, err := ed25519.GenerateKey(nil)
	must(t, err)
	p.Key = func() (ed25519.PrivateKey, error) { return key, nil }
	t.Cleanup(func() { must(t, build.RemoveCache(context.Background(), p.CacheDir)) })
	return p
}

// buildPack returns the pack and the notes and warnings of its build.
func buildPack(t *testing.T, p *Packer, r Request) (cid.Cid, string) {
	t.Helper()
	var notes strings.Builder
	id, err := p.Build(progress.WithObserver(t.Context(), func(e progress.Event) { notes.WriteString(e.Text + "\n") }), r)
	if errors.Is(err, build.ErrUnsupported) {
		t.Skip("SKIP:", err)
	}
	must(t, err)
	return id, notes.String()
}

func rebuild(t *testing.T, p *Packer, id cid.Cid, dir, verdict string) RebuildResult {
	t.Helper()
	work := t.TempDir()
	res, err := Rebuild(t.Context(), p.Store, id, RebuildRequest{Source: dir, WorkDir: work, Mirrors: p.Mirrors})
	must(t, err)
	if res.Verdict != verdict {
		t.Fatalf("got %+v with the failure %+v, want %s", res, res.Failure, verdict)
	}
	if left := imagetest.Must(os.ReadDir(work)); len(left) > 0 {
		t.Errorf("the rebuild left %v", left)
	}
	return res
}

func copyPack(t *testing.T, export func(context.Context, cid.Cid, io.Writer, ...store.ExportOption) error, to *Packer, id cid.Cid, opts ...store.ExportOption) {
	var car bytes.Buffer
	must(t, export(t.Context(), id, &car, append(opts, store.WithoutBase())...))
	imagetest.Must(to.Store.Import(t.Context(), bytes.NewReader(car.Bytes())))
}

func TestStrangerRebuildsAfterTheArchiveHasChanged(t *testing.T) {
	car := testtier.NeedPrepared(t, "FORMATION_BASE_CAR")
	if _, err := exec.LookPath("dpkg-deb"); err != nil {
		t.Skip("make test runs this test on a machine with dpkg-deb")
	}
	t.Parallel()
	newUser := func() *Packer {
		p, f := newBuilder(t), imagetest.Must(os.Open(car))
		defer f.Close()
		must(t, p.Store.SetName(formfile.DefaultFrom, imagetest.Must(p.Store.Import(t.Context(), f)), nil))
		return p
	}
	archive, author, stranger, colleague := newDebianArchive(t), newUser(), newUser(), newUser()
	archive.publish("1")
	source := archive.source()
	own := writeFiles(t, t.TempDir(), source)
	readLock := func(dir string) string { return string(imagetest.Must(os.ReadFile(dir + "/Formfile.lock"))) }
	id, _ := buildPack(t, author, Request{Source: own})
	if source["Formfile.lock"] = readLock(own); !strings.Contains(source["Formfile.lock"], "\npackage words 1:1+b1 all ") {
		t.Fatalf("the lock lacks the dependency:\n%s", source["Formfile.lock"])
	}
	if again, notes := buildPack(t, author, Request{Source: own}); again != id || strings.Contains(notes, "wrote") {
		t.Errorf("the lock changed the second build: %s, then %s\n%s", id, again, notes)
	}

	edited := writeFiles(t, writeFiles(t, t.TempDir(), source), map[string]string{
		"Formfile.lock": regexp.MustCompile(`(package words \S+ all) .*`).ReplaceAllString(source["Formfile.lock"], "$1 "+strings.Repeat("0", 64)),
	})
	if _, err := author.Build(t.Context(), Request{Source: edited}); err == nil || !strings.HasSuffix(err.Error(), "another SHA-256 than the lock: words 1:1+b1") {
		t.Errorf("a build with a wrong hash in the lock: %v", err)
	}

	archive.publish("2") // version 1 is gone
	dir := writeFiles(t, t.TempDir(), source)
	if _, err := stranger.Build(t.Context(), Request{Source: dir}); err == nil || !strings.Contains(err.Error(), "no longer has these locked packages: greeter 1:1+b1, words 1:1+b1") {
		t.Errorf("a build without the locked versions: %v", err)
	}
	copyPack(t, author.Store.Export, stranger, id)
	if f := rebuild(t, stranger, id, dir, RebuildFailed).Failure; !strings.Contains(f.Hint, "--packages") {
		t.Errorf("a rebuild without the packages: %+v", f)
	}
	copyPack(t, author.Store.Export, stranger, id, store.WithPackages())
	before := archive.countRequests()
	if res := rebuild(t, stranger, id, dir, RebuildSameCID); res.Rebuilt != id.String() || res.Source != SourceSame || archive.countRequests() != before {
		t.Errorf("got %+v after %d requests", res, archive.countRequests()-before)
	}

	// The kept packages count only if a key of the source has signed their index.
	writeFiles(t, dir, map[string]string{"apt/keyrings/test.gpg": publicKeyring(t, newArchiveKey())})
	if f := rebuild(t, stranger, id, dir, RebuildFailed).Failure; f.Step != "step 2: INSTALL greeter" || !strings.Contains(f.Output, "NO_PUBKEY") {
		t.Errorf("packages of another signer: %+v", f)
	}

	archive.publish("1", "2")
	source["Formfile.lock"] = regexp.MustCompile(`resolved .*`).ReplaceAllString(source["Formfile.lock"], "resolved 2025-01-01")
	dir = writeFiles(t, t.TempDir(), source)
	theirs, notes := buildPack(t, colleague, Request{Source: dir})
	layersOf := func(p *Packer, id cid.Cid) []rootnode.Entry {
		return imagetest.Must(p.Store.Pack(t.Context(), id)).Layers
	}
	if !store.SameFiles(layersOf(author, id), layersOf(colleague, theirs)) || readLock(dir) != source["Formfile.lock"] || !strings.Contains(notes, "may lack security fixes") {
		t.Errorf("a build must obey an old lock, and warn:\n%s\n%s", notes, readLock(dir))
	}
	if _, notes := buildPack(t, colleague, Request{Source: dir, NoCache: true}); !strings.Contains(notes, "2 new versions") || strings.Contains(notes, "may lack") {
		t.Errorf("--no-cache must update the lock:\n%s\n%s", notes, readLock(dir))
	}
	// The cache now has version 2, and the archive only that.
	archive.publish("2")
	if back, _ := buildPack(t, colleague, Request{Source: writeFiles(t, dir, source)}); back != theirs {
		t.Errorf("the earlier lock gave %s, want %s", back, theirs)
	}
	// Kept indexes work after they have expired, as Debian's do after a week.
	buildPack(t, colleague, Request{Source: writeFiles(t, dir, map[string]string{"apt/apt.conf.d/expire": "Acquire::Max-ValidTime \"1\";\n"})})
	writeFiles(t, dir, map[string]string{"Formfile": strings.Replace(source["Formfile"], "INSTALL greeter", "INSTALL words", 1), "apt/apt.conf.d/expire": ""})
	buildPack(t, colleague, Request{Source: dir})
	if strings.Contains(readLock(dir), "greeter") || !strings.Contains(readLock(dir), "words 1:2+b1") {
		t.Errorf("another INSTALL must take the newest packages:\n%s", readLock(dir))
	}
}

func TestRebuildShowsWhatDiffers(t *testing.T) {
	t.Parallel()
	p := newBuilder(t)
	const text = "NAME web\nFROM scratch\nUSER username:ann passwd:secret\nCOPY a /\nCOPY site /site/\nENTRYPOINT [\"/a\"]\n"
	source := map[string]string{"Formfile": text, "a": "a", "site/changed": "1", "site/gone": "1", "site/mode": "1", "site/same": "1"}
	r := Request{Source: writeFiles(t, t.TempDir(), source), Name: "shop"}
	must(t, r.Overrides.Add("memory", "1G"))
	id, _ := buildPack(t, p, r)

	source["Formfile"] = "# a comment\r\n" + text
	dir := writeFiles(t, t.TempDir(), source)
	if res := rebuild(t, p, id, dir, RebuildSameCID); res.Flags != "--memory 1G --name shop" {
		t.Errorf("the flags are %q", res.Flags)
	}
	writeFiles(t, dir, map[string]string{"Formfile": strings.Replace(text, "secret", "other", 1) + "VCPU 2\n", "site/changed": "2", "site/new": "1"})
	must(t, errors.Join(os.Remove(dir+"/site/gone"), os.Chmod(dir+"/site/mode", 0o755)))
	res := rebuild(t, p, id, dir, RebuildDifferent)
	want := []LayerDifference{{Step: "step 2: COPY site /site/", Files: []FileDifference{
		{"/site/changed", "content"}, {"/site/gone", "only-in-pack"}, {"/site/mode", "mode"}, {"/site/new", "only-in-rebuild"},
	}}}
	if !reflect.DeepEqual(res.Layers, want) || res.Source != SourceDifferent || len(res.Settings) != 2 || res.Settings[0].Name != "users" || res.Settings[1] != (SettingDifference{"vcpu", "1", "2"}) {
		t.Errorf("got %+v", res)
	}
}

func TestRebuildIgnoresTheDeclaredDigestOfFiles(t *testing.T) {
	t.Parallel()
	p := newBuilder(t)
	dir := writeFiles(t, t.TempDir(), map[string]string{"Formfile": "NAME web\nFROM scratch\nCOPY a /\nENTRYPOINT [\"/a\"]\n", "a": "good"})
	id, _ := buildPack(t, p, Request{Source: dir})
	root := *imagetest.Must(p.Store.Pack(t.Context(), id))
	declared := root.Layers[0].Files
	for content, verdict := range map[string]string{"good": RebuildSameFiles, "evil": RebuildDifferent} {
		f := imagetest.Must(os.Create(filepath.Join(t.TempDir(), "layer")))
		must(t, squashfs.Write(f, build.Epoch, func(w io.Writer) error {
			tw := tar.NewWriter(w)
			must(t, tw.WriteHeader(&tar.Header{Name: "a", Mode: 0o644, Size: 4, ModTime: time.Unix(build.Epoch, 0)}))
			imagetest.Must(io.WriteString(tw, content))
			return tw.Close()
		}))
		imagetest.Must(f.WriteAt([]byte{1}, 8191)) // other bytes, as from another compressor
		must(t, f.Close())
		root.Layers = []rootnode.Entry{imagetest.Must(p.Store.AddImage(t.Context(), f.Name(), "layer", "squashfs"))}
		root.Layers[0].Files = declared
		rebuild(t, p, imagetest.Must(p.Sign(t.Context(), root)), dir, verdict)
	}
	root.Parent = &id
	rebuild(t, p, imagetest.Must(p.Sign(t.Context(), root)), dir, RebuildFailed)
}

func TestRebuildComparesAnImageByItsDigest(t *testing.T) {
	t.Parallel()
	p, registry := newBuilder(t), imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	p.Mirrors = "*=" + registry.Host
	push := func(content string) {
		layer := imagetest.Must(imagetest.Layer(imagetest.Program("start", content)))
		imagetest.Must(registry.Push("library/node:22", imagetest.Must(imagetest.Image(v1.Config{Entrypoint: []string{"/start"}}, layer))))
	}
	push("old")
	packs := map[string]cid.Cid{}
	packs[t.TempDir()], _ = buildPack(t, p, Request{Source: "node:22"})
	for name, text := range map[string]string{"Formfile": "NAME web\nFROM node:22\nCOPY a /\n", "Dockerfile": "FROM node:22\nCOPY a /\n"} {
		dir := writeFiles(t, t.TempDir(), map[string]string{name: text, "a": "a"})
		packs[dir], _ = buildPack(t, p, Request{Source: dir, Name: "web"})
	}
	push("new") // the tag has moved
	for dir, id := range packs {
		if res := rebuild(t, p, id, dir, RebuildSameCID); len(res.Unchecked) != 2 || !strings.Contains(res.Unchecked[1], "node:22@sha256:") {
			t.Errorf("unchecked: %q", res.Unchecked)
		} else if isEmpty := len(imagetest.Must(os.ReadDir(dir))) == 0; res.IgnoresSource != isEmpty {
			t.Errorf("it says that it has ignored the source: %v", res.IgnoresSource)
		}
	}
}

func TestRebuildNamesTheStepThatNeedsANetwork(t *testing.T) {
	testtier.NeedSlow(t)
	t.Parallel()
	busybox, err := exec.LookPath("busybox")
	if err != nil || exec.Command("ldd", busybox).Run() == nil {
		t.Skip("SKIP: apt-get install busybox-static")
	}
	p, server := newBuilder(t), newDebianArchive(t)
	server.files = map[string][]byte{"/a": []byte("a")}
	run := `RUN ["/busybox", "wget", "-q", "` + server.URL + `/a"]`
	for name, text := range map[string]string{"Formfile": "NAME web\nFROM scratch\n", "Dockerfile": "FROM scratch\n"} {
		dir := writeFiles(t, t.TempDir(), map[string]string{
			name: text + "COPY --chmod=755 busybox /\n" + run + "\nENTRYPOINT [\"/a\"]\n", "busybox": string(imagetest.Must(os.ReadFile(busybox))),
		})
		id, _ := buildPack(t, p, Request{Source: dir, Name: "web"})
		if f := rebuild(t, p, id, dir, RebuildFailed).Failure; !f.NeedsNetwork || f.Step != "step 2: "+run {
			t.Errorf("%s: %+v", name, f)
		}
	}
}

func TestDamagedLockIsRefusedUntilNoCache(t *testing.T) {
	t.Parallel()
	p := newBuilder(t)
	dir := writeFiles(t, t.TempDir(), map[string]string{"Formfile": "NAME web\nFROM scratch\nNOCOPY\nENTRYPOINT [\"/a\"]\n", "Formfile.lock": "<<<<<<< HEAD\n"})
	if _, err := p.Build(t.Context(), Request{Source: dir}); !hasExitCode(err, api.ExitUsage) || !strings.Contains(err.Error(), "Formfile.lock:1: ") {
		t.Errorf("got %v", err)
	}
	buildPack(t, p, Request{Source: dir, NoCache: true})
	buildPack(t, p, Request{Source: dir})
}

func TestABuildLeavesAnotherProgramsLockAlone(t *testing.T) {
	t.Parallel()
	const theirs = "# yarn lockfile v1\n"
	dir := writeFiles(t, t.TempDir(), map[string]string{"yarn": "NAME web\nFROM scratch\nCOPY a /\nENTRYPOINT [\"/a\"]\n", "a": "a", "yarn.lock": theirs})
	for _, noCache := range []bool{false, true} {
		buildPack(t, newBuilder(t), Request{Source: dir, File: filepath.Join(dir, "yarn"), NoCache: noCache})
	}
	if text, err := os.ReadFile(filepath.Join(dir, "yarn.lock")); string(text) != theirs {
		t.Errorf("yarn.lock is %q (%v)", text, err)
	}
}
