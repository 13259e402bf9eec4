package build

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/build/squashfs"
)

// As root, the test starts itself again as nobody, who must unpack the image instead of mounting it.
func TestCopyFromAnImageKeepsFileCapabilities(t *testing.T) {
	const contextVariable = "FORMATION_TEST_CONTEXT"
	want := "\x01\x00\x00\x02\x00\x04" + strings.Repeat("\x00", 14) // cap_net_bind_service=ep
	p := newProject(t, map[string]string{"server": "x"})
	if dir := os.Getenv(contextVariable); dir != "" {
		p.opts.Context = dir
	} else if os.Geteuid() != 0 {
		t.Skip("only root can give a file capabilities")
	} else {
		must(t, unix.Setxattr(filepath.Join(p.opts.Context, "server"), capabilityAttribute, []byte(want), 0))
	}
	p.opts.Image = p.mustBuildImage("FROM scratch\nCOPY server /\n").Layers
	file, err := p.store.Path(p.mustBuildImage("FROM scratch\nCOPY --from=other /server /copy\n").Layers[0])
	must(t, err)
	got := ""
	must(t, squashfs.Walk(file, func(f *squashfs.File) error {
		got += f.PAXRecords[squashfs.XattrPrefix+capabilityAttribute]
		return nil
	}))
	if got != want {
		t.Errorf("the capabilities are %q, want %q", got, want)
	}
	if os.Geteuid() == 0 {
		must(t, os.Chmod(filepath.Dir(p.opts.Context), 0o755))
		must(t, os.Chmod(p.opts.Context, 0o755))
		t.Setenv(contextVariable, p.opts.Context)
		asNobody(t, t.Name())
	}
}
