//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/txtar"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// TestE2EPrograms ships real programs without a VOLUME and without a flag. Each keeps its data through an update, a
// drain and the death of its node. A file in testdata/programs is a folder with a Dockerfile, and three scripts for
// the guest: test/write stores the value $1, test/read prints all values, and test/release asks the running program
// for the text "release-N".
func TestE2EPrograms(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	files, err := filepath.Glob("testdata/programs/*.txtar")
	if err != nil || len(files) < 10 {
		t.Fatalf("found %d programs: %v", len(files), err)
	}
	registry := imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	imagetest.Must(registry.Push("library/debian:12", imagetest.Must(imagetest.Debian(baseRootFile(t)))))
	for _, file := range files {
		name := strings.TrimSuffix(filepath.Base(file), ".txtar")
		t.Run(name, func(t *testing.T) {
			f := emptyFleet(t)
			f.templates = false // each node would boot each release once more
			f.startNodes(3, "--takeover-delay", "2s")
			p := program{user: f.as(f.nodes[0]), name: name, dir: filepath.Join(t.TempDir(), name), files: imagetest.Must(txtar.ParseFile(file)).Files}
			p.extra = append(p.extra, packer.MirrorsVariable+"=*="+registry.Host)
			p.setUp()
			defer func() {
				if t.Failed() {
					logs, talk, _ := p.run("logs", "--tail", "60", name)
					t.Log(logs, talk)
				}
			}()
			p.ship("release-1")
			for _, step := range []struct {
				name, release string
				do            func()
			}{
				{"update", "release-2", func() { p.ship("release-2") }},
				{"drain", "release-2", func() { f.drainHostOf(name) }},
				{"death", "release-2", func() { f.killHostOf(name) }},
			} {
				p.store("before-" + step.name)
				step.do()
				p.expect(step.release)
			}
			t.Logf("RESULT: %s has kept %v, and no command was refused", name, p.stored)
		})
	}
}

// program is an app from testdata/programs, and its owner.
type program struct {
	user
	name, dir string
	files     []txtar.File
	stored    []string
}

func (p *program) ship(release string) {
	for _, f := range p.files {
		name := filepath.Join(p.dir, f.Name)
		if !strings.HasPrefix(f.Name, "test/") {
			text := strings.ReplaceAll(string(f.Data), "release-1", release)
			must(p.f.t, errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, []byte(text), 0o755)))
		}
	}
	p.must("ship", p.dir)
}

func (p *program) script(name string, args ...string) []string {
	at := slices.IndexFunc(p.files, func(f txtar.File) bool { return f.Name == "test/"+name })
	return append([]string{"manage", "exec", p.name, "--", "sh", "-ec", string(p.files[at].Data), "-"}, args...)
}

// store also waits for the disk, because not every program does.
func (p *program) store(value string) {
	p.must(p.script("write", value)...)
	p.must("manage", "exec", p.name, "--", "sync")
	p.stored = append(p.stored, value)
}

func (p *program) expect(release string) {
	var values []string
	p.f.eventually(bootTime, p.name+" to answer", func() error { // a database opens its port before it has recovered
		out, talk, code := p.run(p.script("read")...)
		values = strings.Fields(out)
		if code != 0 {
			return fmt.Errorf("exit %d: %s", code, talk)
		}
		return nil
	})
	if !slices.Equal(slices.Sorted(slices.Values(values)), slices.Sorted(slices.Values(p.stored))) {
		p.f.t.Fatalf("%s has the values %q, want %q", p.name, values, p.stored)
	}
	if out := p.must(p.script("release")...); !strings.Contains(out, release) {
		p.f.t.Fatalf("%s does not run %s:\n%s", p.name, release, out)
	}
}
