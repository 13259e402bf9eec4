package packer

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/ipfs/go-cid"
	"github.com/klauspost/compress/zstd"

	"github.com/formthefog/formation/cmd/internal/owner/pack/nodebuild"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// processNodes runs the real builder as a process, without a VM.
type processNodes struct {
	dir              string
	arch             string
	refusal          error
	started, running atomic.Int32
	alter            func(io.Writer) io.Writer // stands for a host that changes the builder's output

	mu   sync.Mutex
	sent bytes.Buffer // to the latest builder
}

// withNodes turns the local builder of p off.
func withNodes(t *testing.T, p *Packer) *processNodes {
	n := &processNodes{dir: t.TempDir()}
	p.Nodes, p.NoLocalBuilder = n, true
	t.Cleanup(func() {
		must(t, build.RemoveCache(context.Background(), n.dir))
		if left := n.running.Load(); left != 0 {
			t.Errorf("%d builders were not released", left)
		}
	})
	return n
}

func (n *processNodes) Arch(context.Context, Site) (string, error) { return n.arch, nil }

func (n *processNodes) Write(p []byte) (int, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.sent.Write(p)
}

func (n *processNodes) StartBuilder(context.Context, Site, cid.Cid) (*nodebuild.Machine, error) {
	if n.refusal != nil {
		return nil, n.refusal
	}
	n.started.Add(1)
	n.running.Add(1)
	n.sent.Reset()
	return &nodebuild.Machine{Dir: n.dir, Run: n.run, Release: func() { n.running.Add(-1) }}, nil
}

// run does not kill the builder: the end of its input must stop it.
func (n *processNodes) run(_ context.Context, argv []string, stdin io.Reader, stdout, stderr io.Writer) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	link := filepath.Join(n.dir, "programs", argv[5])
	if firstExisting(n.dir, "programs") == "" { // saves the transfer
		if err := errors.Join(os.Mkdir(filepath.Dir(link), 0o700), os.WriteFile(link, []byte("#!/bin/sh\nexec '"+self+"' \"$@\"\n"), 0o700)); err != nil {
			return err
		}
	}
	if n.alter != nil {
		stdout = n.alter(stdout)
	}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = stdout, stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(in, io.TeeReader(stdin, n)) // the builder's exit tells what went wrong
		in.Close()
	}()
	return cmd.Run()
}

// received returns all that the latest builder got.
func (n *processNodes) received() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	z := imagetest.Must(zstd.NewReader(bytes.NewReader(n.sent.Bytes())))
	defer z.Close()
	text, _ := io.ReadAll(z) // the stream has no end
	return string(text)
}

// newTwins returns two Packers with one key, of which only the first has a local builder.
func newTwins(t *testing.T, images ...string) (here, mac *Packer, n *processNodes) {
	here, mac = newBuilder(t, images...), newBuilder(t, images...)
	mac.Key = here.Key
	buildPack(t, here, Request{Source: writeFiles(t, t.TempDir(), map[string]string{"Dockerfile": "FROM scratch\nWORKDIR /a\nCMD [\"a\"]\n"}), Name: "probe"}) // may skip
	return here, mac, withNodes(t, mac)
}

func TestANodeBuildsTheSamePackFromOnlyTheFilesThatStepsRead(t *testing.T) {
	t.Parallel()
	for name, files := range map[string]map[string]string{
		"Formfile": {
			"Formfile":    "NAME web\nFROM app:1\nUSER username:ann passwd:HIDDEN\nCOPY site /site/\nCOPY --chmod=000 link /closed\nCOPY shortcut/*.txt /texts/\nENTRYPOINT [\"/start\"]\n",
			".formignore": "*.env\n",
		},
		"Dockerfile": {
			"Dockerfile":              "FROM scratch AS one\nCOPY site /site/\nCOPY link /file\nFROM app:1\nCOPY --from=one /site /a\nCOPY --from=one /file /b\nCOPY shortcut/*.txt /texts/\n",
			"Dockerfile.dockerignore": "**/*.env\n",
			".dockerignore":           "site\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			here, mac, n := newTwins(t, "app:1")
			dir := writeFiles(t, writeFiles(t, t.TempDir(), files), map[string]string{
				"site/index": "first page", "site/deep/run": "#!", "site/secret.env": "HIDDEN", "data/target": "linked", "data/a.txt": "a", "data/b": "HIDDEN", "unused": "HIDDEN",
			})
			must(t, errors.Join(os.Chmod(dir+"/site/deep/run", 0o750), os.Chmod(dir+"/site/deep", 0o700), os.Mkdir(dir+"/site/empty", 0o755), os.Link(dir+"/site/index", dir+"/site/same"),
				os.Symlink("data/target", dir+"/link"), os.Symlink("data", dir+"/shortcut"), os.Symlink("../nowhere", dir+"/site/dangling")))
			r := Request{Source: dir, Name: "web", BuildSecrets: []string{"id=unused,src=" + dir + "/unused"}}
			compare := func(builders int32) (received string) {
				t.Helper()
				want, _ := buildPack(t, here, r)
				got, err := mac.Build(t.Context(), r)
				must(t, err)
				if got != want || n.started.Load() != builders {
					t.Fatalf("%d builders give %s, want %d and %s", n.started.Load(), got, builders, want)
				}
				return n.received()
			}
			if got := compare(1); strings.Contains(got, "HIDDEN") || strings.Contains(got, "secret.env") || !strings.Contains(got, "first page") {
				t.Errorf("the builder got %q", got)
			}
			compare(1) // unchanged
			writeFiles(t, dir, map[string]string{"data/a.txt": "second text"})
			if got := compare(2); strings.Contains(got, "first page") || !strings.Contains(got, "second text") {
				t.Errorf("after one change the builder got %q", got)
			}
		})
	}
}

func TestAChangeOfSettingsStartsNoBuilder(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ first, above, below string }{
		"Formfile":   {"NAME web\nFROM scratch\n", "SCHEDULE @hourly /a\nMEMORY 1024\nEXPOSE 80\nLABEL a=b\nVOLUME /data\n", "ENV A=b\n"},
		"Dockerfile": {"FROM scratch\n", "EXPOSE 80\nLABEL a=b\n", "ENV A=b\n"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			here, mac, n := newTwins(t)
			const steps = "COPY a /\nENTRYPOINT [\"/start\"]\n"
			r := Request{Source: t.TempDir(), Name: "web"}
			for _, next := range []struct {
				text     string
				builders int32
			}{{steps, 1}, {c.above + steps + c.below, 1}, {steps + "COPY a /b\n", 2}} {
				writeFiles(t, r.Source, map[string]string{name: c.first + next.text, "a": "a"})
				want, _ := buildPack(t, here, r)
				got, err := mac.Build(t.Context(), r)
				must(t, err)
				if got != want || n.started.Load() != next.builders {
					t.Fatalf("%q: %d builders give %s, want %d and %s", next.text, n.started.Load(), got, next.builders, want)
				}
			}
		})
	}
}

func TestTheSameAddedFilesStartNoBuilder(t *testing.T) {
	t.Parallel()
	here, mac, n := newTwins(t)
	add := func(p *Packer, text string) rootnode.Entry {
		at, done, err := p.At(t.Context(), Site{})
		must(t, err)
		defer done()
		return imagetest.Must(at.AddFiles(t.Context(), &image.Image{}, []image.File{{Target: "/conf", Content: []byte(text)}})).Layers[0]
	}
	for i, text := range []string{"one", "one", "two", "two"} {
		got, want := add(mac, text), add(here, text)
		if got.Root != want.Root || !bytes.Equal(got.Files, want.Files) || int(n.started.Load()) != 1+i/2 {
			t.Fatalf("layer %d: %d builders give %+v, want %d and %+v", i, n.started.Load(), got, 1+i/2, want)
		}
	}
}

func TestANodeLocksPackagesRunsStepsAndRebuilds(t *testing.T) {
	car := testtier.NeedPrepared(t, "FORMATION_BASE_CAR")
	if _, err := exec.LookPath("dpkg-deb"); err != nil {
		t.Skip("make test runs this test on a machine with dpkg-deb")
	}
	t.Parallel()
	here, mac, n := newTwins(t)
	for _, p := range []*Packer{here, mac} {
		f := imagetest.Must(os.Open(car))
		must(t, errors.Join(p.Store.SetName(formfile.DefaultFrom, imagetest.Must(p.Store.Import(t.Context(), f)), nil), f.Close()))
	}
	archive := newDebianArchive(t)
	archive.publish("1")
	source := archive.source()
	dir := writeFiles(t, t.TempDir(), source)
	id := imagetest.Must(mac.Build(t.Context(), Request{Source: dir}))
	if lock := imagetest.Must(os.ReadFile(dir + "/Formfile.lock")); !strings.Contains(string(lock), "\npackage words 1:1+b1 all ") {
		t.Errorf("the lock is %q", lock)
	}
	if own, _ := buildPack(t, here, Request{Source: dir}); own != id {
		t.Errorf("the node gives %s, and this machine %s", id, own)
	}
	if again := imagetest.Must(mac.Build(t.Context(), Request{Source: dir})); again != id || n.started.Load() != 1 {
		t.Errorf("with its lock, the build gives %s after %d builders", again, n.started.Load())
	}

	// Another node rebuilds from the packages that came back.
	archive.publish("2")
	withNodes(t, mac)
	res, err := Rebuild(t.Context(), mac.Store, id, RebuildRequest{Source: dir, On: []string{"paris"}, Packer: func(*store.Store) *Packer { return mac }})
	must(t, err)
	if res.Verdict != RebuildSameCID || !strings.Contains(strings.Join(res.Unchecked, ""), "ran on paris") {
		t.Errorf("the rebuild gives %+v with %+v", res, res.Failure)
	}

	const failing = "NAME web\nRUN --mount=type=secret,id=token,env=TOKEN echo got $TOKEN; exit 3\n"
	r := Request{Source: writeFiles(t, t.TempDir(), map[string]string{"Formfile": failing}), BuildSecrets: []string{"id=token,env=T"}, Env: map[string]string{"T": "value"}}
	_, want := here.Build(t.Context(), r)
	if _, got := mac.Build(t.Context(), r); !IsStepFailure(got) || got.Error() != want.Error() || !strings.Contains(got.Error(), "Formfile:2:1: step 2 of 2 failed with exit code 3") {
		t.Errorf("the node says %v, and this machine %v", got, want)
	}

	// Build returns only when the builder has ended.
	ctx, cancel := context.WithCancel(t.Context())
	ctx = progress.WithObserver(ctx, func(e progress.Event) {
		if strings.HasPrefix(e.Text, "asleep") {
			cancel()
		}
	})
	r = Request{Source: writeFiles(t, t.TempDir(), map[string]string{"Formfile": "NAME web\nRUN echo asleep; sleep 9999\n"}), Verbose: true}
	if _, err := mac.Build(ctx, r); !errors.Is(err, context.Canceled) {
		t.Errorf("an interrupted build: %v", err)
	}
}

// flipper changes the magic number of the squashfs images that pass it.
type flipper struct{ io.Writer }

func (f flipper) Write(p []byte) (int, error) {
	return f.Writer.Write(bytes.ReplaceAll(p, []byte("hsqs"), []byte("HSQS")))
}

func TestBuildsThatNoNodeMayOrCanDo(t *testing.T) {
	t.Parallel()
	const plain = "NAME web\nFROM scratch\nCOPY a /\nENTRYPOINT [\"/a\"]\n"
	for name, c := range map[string]struct {
		formfile, want string
		change         func(*Request, *processNodes)
		code, builders int
	}{
		"a missing source":        {formfile: plain + "COPY gone /\n", want: "Formfile:5:6: COPY gone: no such file", code: api.ExitUsage},
		"a confidential Formfile": {formfile: plain + "CONFIDENTIAL\n", want: "is confidential", code: api.ExitNotAllowed},
		"a confidential image": {want: "is confidential", code: api.ExitNotAllowed, change: func(r *Request, _ *processNodes) {
			r.Source = "app:1"
			must(t, r.Overrides.Add("confidential", "on"))
		}},
		"no trusted node": {formfile: plain, want: OnNodeVariable + " is set\nnor can a node: none", code: api.ExitNotAllowed, change: func(_ *Request, n *processNodes) {
			n.refusal = usererr.Errorf(api.ExitNotAllowed, "none")
		}},
		"a damaged layer": {formfile: plain, want: "does not match its SHA-256", builders: 1, change: func(_ *Request, n *processNodes) {
			n.alter = func(w io.Writer) io.Writer { return flipper{w} }
		}},
		"an unknown platform": {formfile: plain, want: "neither linux/amd64 nor", code: api.ExitUsage, change: func(r *Request, _ *processNodes) { r.Site.Platform = "windows/amd64" }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, mac, n := newTwins(t, "app:1")
			r := Request{Source: writeFiles(t, t.TempDir(), map[string]string{"Formfile": c.formfile, "a": "a"})}
			if c.change != nil {
				c.change(&r, n)
			}
			_, err := mac.Build(t.Context(), r)
			if err == nil || !strings.Contains(err.Error(), c.want) || c.code != 0 && !hasExitCode(err, c.code) || int(n.started.Load()) != c.builders {
				t.Errorf("after %d builders: %v", n.started.Load(), err)
			}
		})
	}
}

func TestAMissingNodeIsNotTheFaultOfALineOrAnImage(t *testing.T) {
	t.Parallel()
	for name, text := range map[string]string{"Dockerfile": "FROM app:1\n", "Formfile": "NAME web\nFROM app:1\n"} {
		p := newPacker(t, nil, "app:1")
		refusal := usererr.Errorf(api.ExitNotFound, "no node of that name")
		withNodes(t, p).refusal = refusal
		r := Request{Source: writeFiles(t, t.TempDir(), map[string]string{name: text}), Name: "web", Site: Site{Hosts: []string{"nosuch"}, OnNode: true}}
		if _, err := p.Build(t.Context(), r); !hasExitCode(err, api.ExitNotFound) || err.Error() != refusal.Error() {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAFlagOfAnEarlierShipMakesNoBuildOfANodeConfidential(t *testing.T) {
	t.Parallel()
	_, mac, _ := newTwins(t, "app:1")
	var earlier Overrides
	must(t, earlier.Add("confidential", "on"))
	d := imagetest.Must(mac.Draft(t.Context(), Request{Source: "app:1"}))
	if _, err := mac.Finish(t.Context(), d, "", earlier); !hasExitCode(err, api.ExitNotAllowed) {
		t.Errorf("got %v", err)
	}
}

func TestTheArchitectureComesFromTheNodesOrTheFlag(t *testing.T) {
	t.Parallel()
	p := newPacker(t, nil, "app:1")
	p.Nodes = &processNodes{arch: "arm64"}
	draft := func(platform string) (Draft, error) {
		return p.Draft(t.Context(), Request{Source: "app:1", Site: Site{Platform: platform}})
	}
	if _, err := draft(""); err == nil || !strings.Contains(err.Error(), `base "debian:12-arm64" is not on this machine`) {
		t.Errorf("without a base for the nodes: %v", err)
	}
	arm := *imagetest.Must(p.Store.Base(t.Context(), imagetest.Must(p.Store.Resolve(formfile.DefaultFrom))))
	arm.Arch = "arm64"
	must(t, p.Store.SetName("debian:12-arm64", imagetest.Must(p.Store.PutBase(t.Context(), arm, imagetest.Must(p.Key()))), nil))
	if _, err := draft(""); err == nil || !strings.Contains(err.Error(), "choose a tag for linux/arm64") {
		t.Errorf("an image for another processor than the nodes': %v", err)
	} else if e, ok := errors.AsType[*usererr.Error](err); !ok || len(e.Hints) > 0 {
		t.Errorf("an image for another processor gives %#v, want no hint", err)
	}
	p.Nodes = nil // a build without the swarm remembers its answer
	scratch := Request{Source: writeFiles(t, t.TempDir(), map[string]string{"Formfile": "NAME web\nFROM scratch\nENTRYPOINT [\"/a\"]\n"})}
	if _, err := p.Build(t.Context(), scratch); !errors.Is(err, build.ErrUnsupported) || !strings.Contains(err.Error(), "the pack is for arm64") {
		t.Errorf("steps for another processor: %v", err)
	}
	d, err := draft("linux/amd64")
	must(t, err)
	for base, want := range map[string]string{formfile.DefaultFrom: "", "debian:12-arm64": "arm64"} {
		d.Root.Base = imagetest.Must(p.Store.Resolve(base))
		if root := imagetest.Must(p.Store.Pack(t.Context(), imagetest.Must(p.Finish(t.Context(), d, "", nil)))); root.Arch != want {
			t.Errorf("a pack on %s is for %q, want %q", base, root.Arch, want)
		}
	}
}

func TestTheStepsOfAFencedOwnerRunOnANode(t *testing.T) {
	t.Parallel()
	_, p, n := newTwins(t, "app:1")
	p.NoLocalBuilder = false
	dir := writeFiles(t, t.TempDir(), map[string]string{"Dockerfile": "FROM app:1\nCOPY a /\n", "a": "a"})
	buildPack(t, p, Request{Source: dir, Name: "web", Site: Site{Fenced: true}})
	if n.started.Load() != 1 {
		t.Errorf("%d builders have started", n.started.Load())
	}
}

func TestDeletedFilesOfAPackAreFound(t *testing.T) {
	t.Parallel()
	p, _, _ := newTwins(t, "app:1")
	dir := writeFiles(t, t.TempDir(), map[string]string{"a": "a", "b": "b"})
	layerOf := func(dockerfile string) *rootnode.Root {
		id, _ := buildPack(t, p, Request{Source: writeFiles(t, dir, map[string]string{"Dockerfile": dockerfile}), Name: "web"})
		root, err := p.Store.Pack(t.Context(), id)
		must(t, err)
		return root
	}
	const cmd = "CMD [\"/a\"]\n"
	root := layerOf("FROM scratch\nCOPY a /token/a\nCOPY a /app/.npmrc\nCOPY a /app/page\nCOPY a /var/cache/x/a\n" + cmd)
	root.Layers = append(layerOf("FROM scratch\nCOPY b /token\nCOPY b /app/.npmrc\nCOPY b /app/page\nCOPY b /var/cache/x\n"+cmd).Layers, root.Layers...)
	if got, err := ListDeletedFiles(t.Context(), p.Store, root); err != nil || strings.Join(got, " ") != "/app/.npmrc /token/a" {
		t.Errorf("got %q, %v", got, err)
	}
}
