package build

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/testing/testtier"
)

// As root, the test starts itself again as nobody.
func TestStepsSeeWhatDockerShowsThem(t *testing.T) {
	testtier.NeedSlow(t)
	p := newProject(t, map[string]string{"sticky/x": "", "one": "1", "t.tgz": archiveOf(t, gzip.NewWriter,
		tar.Header{Name: "./one", Mode: 0o4755}, tar.Header{Name: "./two", Typeflag: tar.TypeLink, Linkname: "./one", Mode: 0o4755}, tar.Header{Name: "last", Size: 4})})
	in := func(name string) string { return filepath.Join(p.opts.Context, name) }
	must(t, os.Chmod(in("sticky"), 0o777|fs.ModeSticky))
	must(t, os.Chmod(in("one"), 0o755|fs.ModeSetuid))
	must(t, os.Link(in("one"), in("two")))
	const steps = "FROM tiny\nCOPY . /c/\nADD t.tgz /t/\n"
	res := p.mustBuildImage(steps)
	for command, want := range map[string]string{
		"stat -c %a /c/sticky; stat -c %a:%h /c/two /t/one":                                "1777 4755:2 4755:2",
		"echo ${USER:-app} ${LOGNAME:-none} $HOME":                                         "app none /root",
		"cat /sys/devices/system/cpu/online | grep -c ^0; set -- /sys/firmware/*; echo $*": "1 /sys/firmware/*",
		"grep -q ' /sys sysfs ro,' /proc/mounts && grep -q ' /sys/fs/cgroup[^ ]* cgroup2* ro,' /proc/mounts && ! grep ' /sys[^ ]* [^ ]* rw' /proc/mounts": "",
	} {
		if got := p.runIn(res, command); got != want {
			t.Errorf("%s prints %q, want %q", command, got, want)
		}
	}
	must(t, os.Chmod(in("sticky"), 0o777))
	if got := p.runIn(p.mustBuildImage(steps), "stat -c %a /c/sticky"); got != "777" {
		t.Errorf("after the sticky bit was removed, the mode is %s", got)
	}
	if os.Geteuid() == 0 {
		asNobody(t, t.Name())
	}
}

// As root, the test starts itself again as nobody, with the same context.
func TestCopyKeepsFileCapabilities(t *testing.T) {
	const contextVariable, steps = "FORMATION_TEST_CONTEXT", "FROM scratch\nCOPY server /\n"
	p := newProject(t, map[string]string{"server": "x"})
	if dir := os.Getenv(contextVariable); dir != "" {
		p.opts.Context = dir
		t.Log(roots(p.mustBuildImage(steps).Layers))
		return
	} else if os.Geteuid() != 0 {
		t.Skip("only root can give a file capabilities")
	}
	p.mustBuildImage(steps)                                         // the next build must not take this step from the cache
	want := "\x01\x00\x00\x02\x00\x04" + strings.Repeat("\x00", 14) // cap_net_bind_service=ep
	must(t, unix.Setxattr(filepath.Join(p.opts.Context, "server"), capabilityAttribute, []byte(want), 0))
	layers, unpacked, got := p.mustBuildImage(steps).Layers, filepath.Join(t.TempDir(), "layer"), make([]byte, len(want))
	file, err := p.store.Path(layers[0])
	must(t, errors.Join(err, exec.Command("unsquashfs", "-d", unpacked, file).Run()))
	if _, err := unix.Getxattr(filepath.Join(unpacked, "server"), capabilityAttribute, got); err != nil || string(got) != want {
		t.Errorf("the capabilities are %q, want %q: %v", got, want, err)
	}
	must(t, errors.Join(os.Chmod(filepath.Dir(p.opts.Context), 0o755), os.Chmod(p.opts.Context, 0o755)))
	t.Setenv(contextVariable, p.opts.Context)
	if out := asNobody(t, t.Name()); !strings.Contains(out, roots(layers)[0]) {
		t.Errorf("as root: %s\nas nobody:\n%s", roots(layers), out)
	}
}
