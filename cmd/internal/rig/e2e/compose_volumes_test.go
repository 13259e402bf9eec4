//go:build e2e

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

const volumesCompose = `name: home
volumes: {old: , new: }
services:
  %s: {image: web:1, command: sleep 1d, mem_limit: 128m, stop_grace_period: 1s, volumes: [%s]}
`

// TestE2EComposeVolumes: a volume is known by its name, whichever name its service has.
func TestE2EComposeVolumes(t *testing.T) {
	testtier.NeedAll(t)
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	registry := imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	imagetest.Must(registry.Push("library/web:1", imagetest.Must(imagetest.Extend(imagetest.Must(imagetest.Musl()), nil, imagetest.File("app/modules/m", "")))))
	f := newFleet(t, 1)
	u, file := f.as(f.nodes[0]), filepath.Join(t.TempDir(), "compose.yaml")
	u.extra = append(u.extra, packer.MirrorsVariable+"=*="+registry.Host, "COMPOSE_FILE="+file)
	u.must("kit", "init", "--yes", "--no-password")
	u.must("base", "import", requireEnv(t, "FORMATION_BASE"))
	for _, step := range []struct{ service, mounts, script, want string }{
		{"planner", "old:/app/modules", "echo monday >/app/modules/row; echo note >/on-disk; ls /app/modules", "m row"},
		{"planner", "new:/app/modules", "ls /app/modules; echo tuesday >/app/modules/row", "m"},
		{"organizer", "new:/app/modules, old:/before", "cat /before/row /app/modules/row /on-disk", "monday tuesday note"},
	} {
		writeProjectFile(t, file, fmt.Sprintf(volumesCompose, step.service, step.mounts))
		u.must("up", "--dry-run")
		u.must("up", "-d", "--remove-orphans")
		out := u.must("exec", "home-"+step.service, "--", "sh", "-ec", step.script+"; sync")
		if got := strings.Join(strings.Fields(out), " "); got != step.want {
			t.Fatalf("%s with %s: %q, want %q", step.service, step.mounts, got, step.want)
		}
	}
}
