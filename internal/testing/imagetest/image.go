// Package imagetest makes container images for tests and benchmarks, and serves them from a
// registry on the loopback interface. It never uses the network.
//
// Layers are held in memory and are not compressed. The same input gives the same digest.
// The bootable images need the Debian packages that "scripts/setup.sh test" installs.
package imagetest

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"runtime"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// Must returns v, and panics if there is an error. It keeps the fixtures of a test short.
func Must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Entry is one member of a layer. Layer sets its size, and its time if it has none.
type Entry struct {
	tar.Header
	Content string
}

// File returns a regular file with mode 0644.
func File(path, content string) Entry {
	return Entry{tar.Header{Typeflag: tar.TypeReg, Name: path, Mode: 0o644}, content}
}

// Program returns a regular file with mode 0755.
func Program(path, content string) Entry { return File(path, content).WithMode(0o755) }

// Dir returns a folder with mode 0755.
func Dir(path string) Entry {
	return Entry{Typeflag: tar.TypeDir, Name: path, Mode: 0o755}
}

// Symlink returns a symbolic link at path.
func Symlink(path, target string) Entry {
	return Entry{Typeflag: tar.TypeSymlink, Name: path, Linkname: target, Mode: 0o777}
}

// WithMode returns the entry with another mode, written as for chmod.
func (e Entry) WithMode(mode int64) Entry {
	e.Mode = mode
	return e
}

// WithOwner returns the entry with another owner.
func (e Entry) WithOwner(uid, gid int) Entry {
	e.Uid, e.Gid = uid, gid
	return e
}

// Layer returns a layer of exactly these entries, in this order. It adds no parent folders.
func Layer(entries ...Entry) (v1.Layer, error) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, e := range entries {
		e.Size = int64(len(e.Content))
		if e.ModTime.IsZero() {
			e.ModTime = time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)
		}
		if err := w.WriteHeader(&e.Header); err != nil {
			return nil, fmt.Errorf("write the header of %s: %w", e.Name, err)
		}
		if _, err := w.Write([]byte(e.Content)); err != nil {
			return nil, fmt.Errorf("write %s: %w", e.Name, err)
		}
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return RawLayer(archive.Bytes()), nil
}

// RawLayer returns a layer of these bytes, whether or not they are a valid tar archive.
func RawLayer(archive []byte) v1.Layer { return static.NewLayer(archive, types.OCIUncompressedLayer) }

// Gzip returns the layer compressed, as public registries serve it.
func Gzip(layer v1.Layer) (v1.Layer, error) {
	return tarball.LayerFromOpener(layer.Uncompressed, tarball.WithMediaType(types.OCILayer),
		tarball.WithCompressionLevel(gzip.BestSpeed), tarball.WithCompressedCaching)
}

// Image returns a Linux image for this machine's architecture. The lowest layer comes first.
func Image(config v1.Config, layers ...v1.Layer) (v1.Image, error) {
	img := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	img, err := mutate.ConfigFile(img, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, Config: config, RootFS: v1.RootFS{Type: "layers"},
	})
	if err != nil {
		return nil, err
	}
	return mutate.AppendLayers(img, layers...)
}

// Extend returns img with one more layer if there are entries, and with its configuration
// changed if edit is not nil.
func Extend(img v1.Image, edit func(*v1.Config), entries ...Entry) (v1.Image, error) {
	file, err := img.ConfigFile()
	if err != nil {
		return nil, err
	}
	config := file.Config.DeepCopy()
	if edit != nil {
		edit(config)
	}
	layers, err := img.Layers()
	if err != nil {
		return nil, err
	}
	if len(entries) > 0 {
		layer, err := Layer(entries...)
		if err != nil {
			return nil, err
		}
		layers = append(layers, layer)
	}
	return Image(*config, layers...)
}

// Save writes the image to a file as "docker save" does, under a tag such as "web:1".
func Save(path, tag string, img v1.Image) error {
	ref, err := name.NewTag(tag)
	if err != nil {
		return err
	}
	return tarball.WriteToFile(path, ref, img)
}
