package image

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/fogvm/build/squashfs"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store/rootnode"
)

type items = []imagetest.Entry

var file, folder, symlink = imagetest.File, imagetest.Dir, imagetest.Symlink

func must[T any](v T, err error) T { return imagetest.Must(v, err) }

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func hardLink(name, target string) imagetest.Entry {
	return imagetest.Entry{Typeflag: tar.TypeLink, Name: name, Linkname: target}
}

func device(name string, major int64) imagetest.Entry {
	return imagetest.Entry{Typeflag: tar.TypeChar, Name: name, Devmajor: major}
}

func withXattrs(e imagetest.Entry, pairs ...string) imagetest.Entry {
	e.PAXRecords = map[string]string{}
	for i := 0; i < len(pairs); i += 2 {
		e.PAXRecords[squashfs.XattrPrefix+pairs[i]] = pairs[i+1]
	}
	return e
}

// folderStore keeps layers as files, so that tests can count and remove them.
type folderStore string

func (s folderStore) Path(e rootnode.Entry) (string, error) {
	path := filepath.Join(string(s), e.Root.String())
	_, err := os.Stat(path)
	return path, err
}

func (s folderStore) AddImage(_ context.Context, path, kind, format string) (rootnode.Entry, error) {
	const sha256Code = 0x12
	root := must(cid.V1Builder{Codec: cid.Raw, MhType: sha256Code}.Sum(must(os.ReadFile(path))))
	return rootnode.Entry{Root: root, Kind: kind, Format: format}, os.Rename(path, filepath.Join(string(s), root.String()))
}

// newImporter also hides the logins of the person who runs the tests.
func newImporter(t *testing.T) *Importer {
	if _, err := exec.LookPath("mksquashfs"); err != nil {
		t.Skip("apt-get install squashfs-tools")
	}
	for _, variable := range []string{"DOCKER_CONFIG", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME"} {
		t.Setenv(variable, t.TempDir())
	}
	t.Setenv("REGISTRY_AUTH_FILE", "")
	t.Setenv("DOCKER_AUTH_CONFIG", "")
	return &Importer{Store: folderStore(t.TempDir()), CacheDir: filepath.Join(t.TempDir(), "cache"), Arch: runtime.GOARCH, limits: limits{delay: time.Millisecond}}
}

func makeTar(entries ...imagetest.Entry) []byte {
	return must(io.ReadAll(must(must(imagetest.Layer(entries...)).Uncompressed())))
}

func makeImage(layers ...items) v1.Image {
	var made []v1.Layer
	for _, l := range layers {
		made = append(made, must(imagetest.Layer(l...)))
	}
	return must(imagetest.Image(v1.Config{Cmd: []string{"/app"}}, made...))
}

func toJSON(v any) string { return string(must(json.Marshal(v))) }

// listSaved gives the files of an old docker save: configuration, manifest, then the layers.
func listSaved(layers ...[]byte) items {
	var names, ids []string
	var files items
	for i, l := range layers {
		names, ids = append(names, fmt.Sprint(i, "/layer.tar")), append(ids, digestOf(l))
		files = append(files, file(names[i], string(l)))
	}
	config := fmt.Sprintf(`{"os":"linux","architecture":%q,"rootfs":{"diff_ids":%s}}`, runtime.GOARCH, toJSON(ids))
	name := strings.TrimPrefix(digestOf([]byte(config)), "sha256:") + ".json"
	return append(items{file(name, config), file("manifest.json", fmt.Sprintf(`[{"Config":%q,"RepoTags":["web:1"],"Layers":%s}]`, name, toJSON(names)))}, files...)
}

func saveLayers(layers ...items) []byte {
	var raw [][]byte
	for _, l := range layers {
		raw = append(raw, makeTar(l...))
	}
	return makeTar(listSaved(raw...)...)
}

func readImage(t *testing.T, im *Importer, saved []byte) *Image {
	t.Helper()
	img, err := im.Read(t.Context(), bytes.NewReader(saved))
	check(t, err)
	return img
}

// showLayer describes a layer in one line. It leaves out the usual modes and owners.
func showLayer(t *testing.T, im *Importer, layer rootnode.Entry) string {
	t.Helper()
	image := must(im.Store.Path(layer))
	var shown []string
	check(t, squashfs.List(image, func(h *tar.Header) error {
		text, usual := h.Name, h.Mode
		switch {
		case h.Typeflag == tar.TypeDir:
			text, usual = text+"/", 0o755
		case h.Typeflag == tar.TypeSymlink:
			text += "->" + h.Linkname
		case isOverlayWhiteout(h):
			text = "-" + text
		default:
			text, usual = text+"="+string(must(exec.Command("unsquashfs", "-no-wildcards", "-cat", image, h.Name).Output())), 0o644
		}
		if h.Mode != usual || h.Uid != 0 || h.Gid != 0 {
			text += fmt.Sprintf("(%o %d:%d)", h.Mode, h.Uid, h.Gid)
		}
		if h.PAXRecords[trustedOpaque] == "y" && h.PAXRecords[userOpaque] == "y" {
			text += "(opaque)"
		} else if len(h.PAXRecords) > 0 {
			text += strings.ReplaceAll(fmt.Sprint(h.PAXRecords), squashfs.XattrPrefix, "")
		}
		shown = append(shown, text)
		return nil
	}))
	return strings.Join(shown, " ")
}

func expectTop(t *testing.T, im *Importer, img *Image, want string) {
	t.Helper()
	if got := showLayer(t, im, img.Layers[0]); got != want {
		t.Errorf("the top layer is\n%q, want\n%q", got, want)
	}
}

func listFiles(dir string) []string { return must(filepath.Glob(filepath.Join(dir, "*"))) }

func expectNothingLeft(t *testing.T, im *Importer) {
	t.Helper()
	if left := append(listFiles(im.CacheDir), listFiles(string(im.Store.(folderStore)))...); len(left) > 0 {
		t.Errorf("left behind: %q", left)
	}
}

func expectRefusal(t *testing.T, im *Importer, err, kind error, cause string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), cause) {
		t.Errorf("got %v; want %q with %q", err, kind, cause)
	}
	t.Log(err)
	expectNothingLeft(t, im)
}

func writeFile(t *testing.T, path, content string, mode os.FileMode) string {
	t.Helper()
	check(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(content), mode)))
	return path
}
