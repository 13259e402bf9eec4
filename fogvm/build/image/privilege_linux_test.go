package image

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// netRaw is the file capability of ping.
var netRaw = "\x01\x00\x00\x02\x00\x20" + strings.Repeat("\x00", 14)

var privilegedLayer = items{
	withXattrs(file("ping", "x").WithOwner(65534, 7), "security.capability", netRaw),
	hardLink("also", "ping"), file("etc/.wh..wh..opq", ""), file(".wh.tmp", ""),
}

func TestCapabilitiesAndHardLinksSurvive(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root can unpack capabilities")
	}
	im, dir := newImporter(t), filepath.Join(t.TempDir(), "files")
	layer := must(im.Store.Path(readImage(t, im, saveLayers(privilegedLayer[:2])).Layers[0]))
	check(t, exec.Command("unsquashfs", "-dest", dir, layer).Run())
	value := make([]byte, 64)
	if n := must(syscall.Getxattr(dir+"/ping", "security.capability", value)); string(value[:n]) != netRaw {
		t.Errorf("capability %q", value[:n])
	}
	if !os.SameFile(must(os.Stat(dir+"/ping")), must(os.Stat(dir+"/also"))) {
		t.Error("the hard link became a copy")
	}
}

// As root, the test runs itself again as another user.
func TestOtherUsersGetTheSameLayer(t *testing.T) {
	const variable = "IMAGE_TEST_LAYER_OF_ROOT"
	layer := readImage(t, newImporter(t), saveLayers(lowerLayer, privilegedLayer)).Layers[0]
	if ofRoot := os.Getenv(variable); ofRoot != "" {
		want := toJSON(layer)
		if exec.Command("unshare", "--map-root-user", "true").Run() != nil {
			t.Log("no user namespaces: comparing only the files")
			want = toJSON(layer.Files)
		}
		if !strings.Contains(ofRoot, want) {
			t.Errorf("the layers differ: root got %s, this user got %s", ofRoot, want)
		}
		return
	}
	if os.Getuid() != 0 {
		t.Skip("only root can become another user")
	}
	cmd := exec.Command("/proc/self/exe", "-test.v", "-test.run=^"+t.Name()+"$")
	cmd.Dir, cmd.Env = "/", []string{"PATH=" + os.Getenv("PATH"), variable + "=" + toJSON(layer)}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65534, Gid: 100}}
	out, err := cmd.CombinedOutput()
	t.Logf("%q", out)
	check(t, err)
}
