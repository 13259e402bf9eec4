package imagetest

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/formthefog/formation/internal/testing/testtier"
)

func TestRegistryNeedsItsLoginAndCountsDownloads(t *testing.T) {
	r := NewPrivateRegistry("ann", "pw")
	defer r.Close()
	plain, zipped := Must(Layer(File("a", "1"))), Must(Gzip(Must(Layer(File("b", "2")))))
	ref := Must(name.ParseReference(Must(r.Push("web:1", Must(Image(v1.Config{}, plain, zipped))))))
	if _, err := remote.Image(ref); err == nil || !strings.Contains(err.Error(), "UNAUTHORIZED") {
		t.Fatalf("pull without a login: %v, want UNAUTHORIZED", err)
	}
	dir := t.TempDir()
	t.Setenv("DOCKER_CONFIG", dir)
	if err := r.WriteLogin(dir); err != nil {
		t.Fatal(err)
	}
	img := Must(remote.Image(ref, remote.WithAuthFromKeychain(authn.DefaultKeychain)))
	blob := Must(Must(img.Layers())[1].Compressed())
	defer blob.Close()
	Must(io.Copy(io.Discard, blob))
	got := [3]int{r.Downloads(Must(plain.Digest())), r.Downloads(Must(zipped.Digest())), r.TotalDownloads()}
	if want := [3]int{0, 1, 1}; got != want {
		t.Errorf("downloads of the two layers and in total: %v, want %v", got, want)
	}
}

func TestSavedImagesRunTheirPrograms(t *testing.T) {
	base := testtier.NeedPrepared(t, "FORMATION_VM_BASE")
	if os.Getuid() != 0 {
		t.Skip("make test runs this test as root")
	}
	for _, c := range []struct {
		kind                  string
		img                   v1.Image
		command, want, absent string
	}{
		{"scratch", Must(Scratch()), "/httpd -d a%20b", "a b", "etc"},
		{"musl", Must(Extend(Must(Musl()), nil, File("etc/hosts", "192.0.2.7 db\n"))), "/usr/bin/resolve db", "192.0.2.7\n", "lib64"},
		{"debian", Must(Debian(filepath.Join(base, "rootfs.sqfs"))), "/usr/bin/apt-get check", "Reading", "usr/sbin/sshd"},
	} {
		t.Run(c.kind, func(t *testing.T) {
			root, saved := t.TempDir(), filepath.Join(t.TempDir(), "image.tar")
			if err := Save(saved, c.kind+":1", c.img); err != nil {
				t.Fatal(err)
			}
			files := mutate.Extract(Must(tarball.ImageFromPath(saved, nil)))
			defer files.Close()
			Must(runTool(string(Must(io.ReadAll(files))), "tar", "-x", "-C", root))
			out, err := exec.Command("chroot", append([]string{root}, strings.Fields(c.command)...)...).CombinedOutput()
			if err != nil || !strings.Contains(string(out), c.want) {
				t.Errorf("%s: %q, %v; want %q", c.command, out, err, c.want)
			}
			if _, err := os.Lstat(filepath.Join(root, c.absent)); err == nil {
				t.Errorf("the image should not contain /%s", c.absent)
			}
		})
	}
}
