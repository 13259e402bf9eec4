//go:build e2e

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// buildRig is one node, and two users with one key. Only here has a local builder.
type buildRig struct {
	*fleet
	here, mac user
}

func newBuildRig(t *testing.T) buildRig {
	if !hasRealVMs(t) {
		t.Skip("needs real guests")
	}
	f := newFleet(t, 1, "--name", "berlin", "--cpus", "1", "--memory", "2G")
	r := buildRig{f, f.via(f.nodes[0]), f.via(f.nodes[0])}
	r.mac.extra = append(r.mac.extra, packer.OnNodeVariable+"=1")
	r.here.setUp()
	return r
}

func (r buildRig) writeApp(files map[string]string) string {
	dir := r.t.TempDir()
	for name, text := range files {
		must(r.t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644))
	}
	return dir
}

var builderName = regexp.MustCompile(`in the VM (builder-\w+)`)

// onNode runs a command without a local builder. It returns its result, and the builder's name or "".
func (r buildRig) onNode(args ...string) (result, builder, talk string) {
	r.t.Helper()
	begun := time.Now()
	out, talk, code := r.mac.run(args...)
	r.t.Logf("form %s took %.0f s\n%s", args[0], time.Since(begun).Seconds(), talk)
	if code != 0 {
		r.t.Fatalf("form %q: exit %d", args, code)
	}
	if m := builderName.FindStringSubmatch(talk); m != nil {
		builder = m[1]
	}
	return rig.LastLine(out), builder, talk
}

func (r buildRig) awaitVMs(want int) {
	r.t.Helper()
	r.eventually(8*time.Minute, "the builder to stop", func() error {
		if vms := r.nodes[0].findProcesses("qemu-system"); len(vms) != want {
			return fmt.Errorf("%d VMs run, want %d", len(vms), want)
		}
		return nil
	})
}

const shortBuild = "NAME short\nCOPY greeting /\nRUN cp /greeting /copy\nENTRYPOINT [\"sleep\", \"9999\"]\n"

// TestE2EBuildOnNode takes the path of a Mac: a node builds the same pack as this machine.
func TestE2EBuildOnNode(t *testing.T) {
	testtier.NeedAll(t) // an emulated builder takes as long as ten boots; the packer's tests use a fake one
	t.Parallel()
	r := newBuildRig(t)
	dir := r.writeApp(map[string]string{"Formfile": shortBuild, "greeting": "hello"})
	if _, talk, code := r.mac.run("pack", "build", dir); code != api.ExitNotAllowed || !strings.Contains(talk, "form node vouch NODE") {
		t.Fatalf("a node that nobody has named: exit %d\n%s", code, talk)
	}
	r.here.must("node", "vouch", "berlin")
	pack, builder, _ := r.onNode("pack", "build", dir)
	if own := rig.LastLine(r.here.must("pack", "build", dir)); pack != own || builder == "" {
		t.Errorf("the builder %q gives %s, and this machine %s", builder, pack, own)
	}
	r.awaitVMs(0)
	if again, builder, _ := r.onNode("pack", "build", dir); again != pack || builder != "" {
		t.Errorf("the unchanged build gives %s in the builder %q, want %s and no VM", again, builder, pack)
	}
}

// TestE2EBuildOnNodeShipsEverySource builds on each other's caches, so the first failure ends it.
func TestE2EBuildOnNodeShipsEverySource(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	r := newBuildRig(t)
	r.here.must("node", "vouch", "berlin")
	ship := func(name, dir string) (builder string) {
		t.Helper()
		id, builder, _ := r.onNode("ship", dir, "--name", name, "--replicas", "1", "--wait", "--timeout", "14m")
		if pack, own := r.here.instance(id).Pack, rig.LastLine(r.here.must("pack", "build", dir, "--name", name)); pack != own {
			t.Errorf("%s: the node gives %s, and this machine %s\n%s", name, pack, own, r.here.must("pack", "diff", pack, own))
		}
		return builder
	}

	docker := r.writeApp(map[string]string{"page": "built on a node\n", "Dockerfile": "FROM musl:1\nCOPY page /page\nRUN cp /page /copy\n"})
	registry := imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	imagetest.Must(registry.Push("library/musl:1", imagetest.Must(imagetest.Musl())))
	for _, u := range []*user{&r.here, &r.mac} {
		u.extra = append(u.extra, packer.MirrorsVariable+"=*="+registry.Host)
	}
	first := ship("docker", docker)
	r.here.must("manage", "exec", "docker", "--", "sh", "-c", "cat /copy >/edited")
	if _, builder, _ := r.onNode("commit", "docker", "--timeout", "14m"); builder != first {
		t.Errorf("the commit used the builder %q, want %q", builder, first)
	}
	if got := r.here.must("manage", "exec", "docker", "--", "cat", "/edited"); got != "built on a node\n" {
		t.Errorf("the committed file has %q", got)
	}
	r.here.must("rm", "--yes", "docker")

	// The next build takes over the VM of a killed form, with its cache.
	slow := r.writeApp(map[string]string{"Formfile": shortBuild + "RUN sleep 9999\n", "greeting": "hello"})
	cmd := r.mac.command(t.Context(), r.mac.form, "pack", "build", slow)
	said := &lockedText{}
	cmd.Stderr = said
	must(t, cmd.Start())
	r.eventually(10*time.Minute, "the last step to start", func() error {
		if text := said.String(); !strings.Contains(text, "RUN sleep") {
			return fmt.Errorf("form says: %s", text)
		}
		return nil
	})
	must(t, cmd.Process.Kill())
	_ = cmd.Wait() // killed
	r.awaitVMs(0)
	_, builder, talk := r.onNode("pack", "build", r.writeApp(map[string]string{"Formfile": shortBuild, "greeting": "hello"}))
	if builder != first || !strings.Contains(talk, "(2 cached)") {
		t.Errorf("after a killed form, the builder %q did not use the cache of %q", builder, first)
	}

	example := t.TempDir()
	must(t, os.CopyFS(example, os.DirFS(filepath.Join(repoRoot, "docs", "examples", "hello-server"))))
	ship("hello-server", example)
	if _, err := os.Stat(filepath.Join(example, "Formfile.lock")); err != nil {
		t.Error(err)
	}
	r.eventually(bootTime, "the example to answer", func() error { return r.checkAnswers(r.here, 0) })
	r.awaitVMs(1)
}

type lockedText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lockedText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *lockedText) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}
