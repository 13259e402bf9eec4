package build

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestKilled(t *testing.T) {
	const marker = "16180339"
	files := map[string]string{"Formfile": "NAME a\nNOCOPY\nRUN sleep " + marker + "\n"}
	if cache := os.Getenv("FORMATION_TEST_KILLED"); cache != "" {
		p := newProject(t, files)
		p.opts.CacheDir = cache
		_, err := p.build()
		t.Fatalf("the build returned before it was killed: %v", err)
	}
	p := newProject(t, map[string]string{"Formfile": "NAME a\nNOCOPY\n"})
	before := hostState(t, p.opts.CacheDir)
	cmd := exec.Command(os.Args[0], "-test.run=^TestKilled$", "-test.count=1")
	cmd.Env = append(os.Environ(), "FORMATION_TEST_KILLED="+p.opts.CacheDir, "TMPDIR="+t.TempDir())
	must(t, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	testwait.Until(t, 30*time.Second, "the step runs", func() bool { return len(sleepers(t, marker)) > 0 })
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-ended
	testwait.Until(t, 30*time.Second, "the step's process exits", func() bool { return len(sleepers(t, marker)) == 0 })
	if hostState(t, p.opts.CacheDir) == before {
		t.Error("the killed build left nothing behind, so this test proves nothing")
	}
	p.mustBuild()
	checkClean(t, before, p.opts.CacheDir, p.store.file(p.store.base.Rootfs), marker)
}

// sleepers returns the step's processes, without the test, which also carries the marker.
func sleepers(t *testing.T, marker string) []string {
	t.Helper()
	var out []string
	for _, p := range processes(t, marker) {
		if b, err := os.ReadFile(p); err == nil && strings.HasPrefix(string(b), "sleep\x00") {
			out = append(out, p)
		}
	}
	return out
}
