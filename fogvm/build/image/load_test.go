package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/zstd"
)

func gzipBytes(data []byte) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	must(w.Write(data))
	must(0, w.Close())
	return b.Bytes()
}

// layout is an OCI layout whose documents a test may falsify.
type layout struct{ files items }

func (l *layout) addBlob(kind types.MediaType, content string) v1.Descriptor {
	d := v1.Descriptor{MediaType: kind, Size: int64(len(content)), Digest: must(v1.NewHash(digestOf([]byte(content))))}
	l.files = append(l.files, file("blobs/sha256/"+d.Digest.Hex, content))
	return d
}

var plainLayer = makeTar(file("a", "1"))

// makeLayout has one image, whose layer is stored as blob and unpacks to plainLayer.
func makeLayout(blob []byte, edit func(*layout, *v1.Manifest)) items {
	var l layout
	m := v1.Manifest{SchemaVersion: 2, Layers: []v1.Descriptor{l.addBlob(types.OCILayer, string(blob))}}
	m.Config = l.addBlob(types.OCIConfigJSON, listSaved(plainLayer)[0].Content)
	if edit != nil {
		edit(&l, &m)
	}
	d := l.addBlob(types.OCIManifestSchema1, toJSON(m))
	d = l.addBlob(types.OCIImageIndex, toJSON(v1.IndexManifest{Manifests: []v1.Descriptor{d}}))
	d.Annotations = map[string]string{"io.containerd.image.name": "web:1"}
	return append(l.files, file("index.json", toJSON(v1.IndexManifest{Manifests: []v1.Descriptor{d, d}})))
}

func writeFolder(t *testing.T, files items) string {
	dir := t.TempDir()
	for _, f := range files {
		writeFile(t, filepath.Join(dir, f.Name), f.Content, 0o644)
	}
	return dir
}

func TestAllFormatsGiveOneImage(t *testing.T) {
	old, oci := listSaved(plainLayer), makeLayout(plainLayer, nil)
	paths := map[string]string{"layout folder": writeFolder(t, oci), "unpacked docker save": writeFolder(t, old)}
	for name, data := range map[string][]byte{
		"old docker save": makeTar(old...),
		"linked layer":    makeTar(old[0], old[1], symlink("0/layer.tar", "../x.tar"), file("./x.tar", string(plainLayer))),
		"gzipped save":    gzipBytes(makeTar(old...)),
		"new docker save": makeTar(append(oci, file("manifest.json", `[{"Config":"`+oci[1].Name+`","RepoTags":["web:1"],"Layers":["`+oci[0].Name+`"]}]`))...),
		"gzip layer":      makeTar(makeLayout(gzipBytes(plainLayer), nil)...),
		"zstd layer":      makeTar(makeLayout(must(zstd.NewWriter(nil)).EncodeAll(plainLayer, nil), nil)...),
	} {
		paths[name] = writeFile(t, filepath.Join(t.TempDir(), "image"), string(data), 0o644)
	}
	want := readImage(t, newImporter(t), makeTar(old...))
	if !strings.HasPrefix(want.Name, "web:1@sha256:") || len(want.Layers[0].Files) != 32 {
		t.Errorf("got %+v", want)
	}
	for name, path := range paths {
		if got, err := newImporter(t).Load(t.Context(), path); err != nil || toJSON(got) != toJSON(want) {
			t.Errorf("%s: got %+v, %v; want %+v", name, got, err, want)
		}
	}
}

func TestUnusableFilesAreExplained(t *testing.T) {
	saved := listSaved(plainLayer)
	edited := func(edit func(*layout, *v1.Manifest)) []byte {
		return makeTar(makeLayout(gzipBytes(plainLayer), edit)...)
	}
	configured := func(config string) []byte {
		return edited(func(l *layout, m *v1.Manifest) { m.Config = l.addBlob(types.OCIConfigJSON, config) })
	}
	var l layout
	two := v1.IndexManifest{Manifests: []v1.Descriptor{l.addBlob("", "a"), l.addBlob("", "b")}}
	for cause, data := range map[string][]byte{
		"is empty":                   nil,
		"not a tar file":             []byte("FROM node\n"),
		"xz":                         []byte("\xfd7zXZ\x00...."),
		"docker export":              makeTar(lowerLayer...),
		"the file is truncated":      makeTar(saved...)[:3000],
		"is truncated; save":         gzipBytes(makeTar(saved...))[:300],
		`"0/layer.tar" is missing`:   makeTar(saved[:2]...),
		"configuration does not":     makeTar(file(saved[0].Name, "{}"), saved[1], saved[2]),
		"lists the diff ID":          makeTar(saved[0], saved[1], file(saved[2].Name, string(makeTar()))),
		`2 images ("a:1, b:1")`:      makeTar(file("manifest.json", `[{"Config":"a","RepoTags":["a:1"]},{"Config":"b","RepoTags":["b:1"]}]`)),
		`2 images ("untagged")`:      makeTar(file("index.json", toJSON(two))),
		"128 layers":                 saveLayers(make([]items, 128)...),
		"Windows image":              configured(`{"os":"windows","architecture":"` + runtime.GOARCH + `"}`),
		`built for "linux/s390x"`:    configured(`{"os":"linux","architecture":"s390x"}`),
		"configuration lists 0":      configured(`{}`),
		"configuration is damaged":   configured(`{`),
		"Helm chart":                 edited(func(_ *layout, m *v1.Manifest) { m.Config.MediaType = "application/vnd.cncf.helm.config.v1+json" }),
		"+encrypted":                 edited(func(_ *layout, m *v1.Manifest) { m.Layers[0].MediaType += "+encrypted" }),
		"configuration is too large": edited(func(_ *layout, m *v1.Manifest) { m.Config.Size = 1 << 40 }),
		"it is too large":            edited(func(_ *layout, m *v1.Manifest) { m.Layers[0].Size = 1 << 40 }),
		"larger than its declared":   edited(func(_ *layout, m *v1.Manifest) { m.Layers[0].Size-- }),
		"but its declared size is":   edited(func(_ *layout, m *v1.Manifest) { m.Layers[0].Size++ }),
		"does not match that digest": edited(func(l *layout, _ *v1.Manifest) { // only the time in the gzip header differs
			l.files[0].Content = l.files[0].Content[:4] + "x" + l.files[0].Content[5:]
		}),
	} {
		im := newImporter(t)
		_, err := im.Load(t.Context(), writeFile(t, filepath.Join(t.TempDir(), "f"), string(data), 0o644))
		expectRefusal(t, im, err, ErrInvalid, cause)
	}
}

func TestLayoutCannotReadOutsideItsFolder(t *testing.T) {
	im, files := newImporter(t), makeLayout(plainLayer, nil)
	dir, outside := writeFolder(t, files[1:]), writeFolder(t, files[:1])
	check(t, os.Symlink(filepath.Join(outside, files[0].Name), filepath.Join(dir, files[0].Name)))
	_, err := im.Load(t.Context(), dir)
	expectRefusal(t, im, err, ErrInvalid, "inside its folder")
}

func TestCancellationEndsASilentStream(t *testing.T) {
	im := newImporter(t)
	r, w := io.Pipe()
	defer w.Close()
	ctx, cancel := context.WithCancelCause(t.Context())
	go func() { cancel(tar.NewWriter(w).WriteHeader(&tar.Header{Name: "a", Size: 10})) }()
	_, err := im.Read(ctx, r)
	expectRefusal(t, im, err, context.Canceled, "")
}

func TestTagChoosesOneOfSeveralImages(t *testing.T) {
	var l layout
	var index v1.IndexManifest
	var saved []map[string]any
	for _, tag := range []string{"one", "two"} {
		layer := makeTar(file("tag", tag))
		m := v1.Manifest{SchemaVersion: 2, Layers: []v1.Descriptor{l.addBlob(types.OCILayer, string(layer))}, Config: l.addBlob(types.OCIConfigJSON, listSaved(layer)[0].Content)}
		d := l.addBlob(types.OCIManifestSchema1, toJSON(m))
		d.Annotations = map[string]string{"org.opencontainers.image.ref.name": tag}
		index.Manifests = append(index.Manifests, d)
		saved = append(saved, map[string]any{"Config": "blobs/sha256/" + m.Config.Digest.Hex, "RepoTags": []string{"web:" + tag}, "Layers": []string{"blobs/sha256/" + m.Layers[0].Digest.Hex}})
	}
	dir := writeFolder(t, append(l.files, file("index.json", toJSON(index))))
	tarFile := writeFile(t, filepath.Join(t.TempDir(), "a:b.tgz"), string(gzipBytes(makeTar(append(l.files, file("manifest.json", toJSON(saved)))...))), 0o644)
	for arg, refusal := range map[string]string{dir: `2 images ("one, two")`, dir + ":wo": `only "one, two"`, tarFile + ":other:two": `only "web:one, web:two"`} {
		im := newImporter(t)
		_, err := im.Load(t.Context(), arg)
		expectRefusal(t, im, err, ErrInvalid, refusal)
	}
	for arg, want := range map[string]string{dir + ":one": "one", dir + ":two": "two", tarFile + ":two": "two", tarFile + ":docker.io/library/web:one": "one"} {
		im := newImporter(t)
		expectTop(t, im, must(im.Load(t.Context(), arg)), "tag="+want)
	}
}
