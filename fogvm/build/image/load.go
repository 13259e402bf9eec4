package image

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/distribution/reference"
	v1 "github.com/google/go-containerregistry/pkg/v1"
)

var (
	savedName  = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.:/-]{0,399}$`)
	configName = regexp.MustCompile(`(?:^|[/:])([0-9a-f]{64})(?:\.json)?$`)
)

// Load imports a file that docker save wrote, or an OCI layout as a folder or a file. The
// image's name is its saved tag, or "image", with the digest of its configuration. PATH:TAG chooses
// one of several images.
func (im *Importer) Load(ctx context.Context, path string) (*Image, error) {
	file, tag := SplitTag(path)
	img, err := im.loadPath(ctx, file, tag)
	return img, wrapWithName(ctx, path, err)
}

// SplitTag splits PATH:TAG at the last colon that follows an existing path. The tag may be a whole
// name such as acme/web:1. If arg itself exists, or no such path does, the tag is "".
func SplitTag(arg string) (path, tag string) {
	for end := len(arg); end > 0; end = strings.LastIndexByte(arg[:end], ':') {
		if _, err := os.Stat(arg[:end]); err == nil {
			return arg[:end], strings.TrimPrefix(arg[end:], ":")
		}
	}
	return arg, ""
}

func (im *Importer) loadPath(ctx context.Context, path, tag string) (*Image, error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: %w", ErrNotFound, fs.ErrNotExist)
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.IsDir() {
		root, err := os.OpenRoot(path)
		if err != nil {
			return nil, err
		}
		defer root.Close()
		return im.loadArchive(ctx, openFolder(root), tag)
	}
	if info.Mode().IsRegular() {
		if img, err := im.loadTar(ctx, f, info.Size(), tag); !errors.Is(err, errNotTar) {
			return img, err
		}
	}
	return im.readStream(ctx, f, tag) // compressed, or a pipe
}

// Read is like Load for a stream. If ctx ends first, one read of r may still be pending.
func (im *Importer) Read(ctx context.Context, r io.Reader) (*Image, error) {
	return im.readStream(ctx, r, "")
}

func (im *Importer) readStream(ctx context.Context, r io.Reader, tag string) (*Image, error) {
	file, err := im.newSpool() // the manifest usually comes last
	if err != nil {
		return nil, err
	}
	defer file.Close()
	copied := make(chan error, 1)
	go func() {
		copied <- file.writeSparse(ctx, func(w io.Writer) error { return copyTar(w, contextReader{ctx, r}, im.limits.newBudget()) })
	}()
	select {
	case err = <-copied:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		return nil, wrapReadError("the file", err)
	}
	return im.loadTar(ctx, file, file.size, tag)
}

// copyTar decompresses a stream, and stops early if it is not a tar file.
func copyTar(w io.Writer, r io.Reader, b *budget) error {
	raw, err := decompressStream(r)
	if err != nil {
		return err
	}
	defer raw.Close()
	head, err := io.ReadAll(io.LimitReader(raw, 1024))
	if err != nil {
		return err
	}
	if len(head) == 0 {
		return invalidf("it is empty; check that docker save succeeded")
	}
	if _, err := tar.NewReader(bytes.NewReader(head)).Next(); errors.Is(err, tar.ErrHeader) || head[0] == 0 {
		return errNotTar
	}
	_, err = io.Copy(w, io.TeeReader(io.MultiReader(bytes.NewReader(head), raw), &b.stream))
	return err
}

func (im *Importer) loadTar(ctx context.Context, file io.ReaderAt, size int64, tag string) (*Image, error) {
	a, err := openTar(ctx, io.NewSectionReader(file, 0, size), im.limits.newBudget())
	if err != nil {
		return nil, err
	}
	return im.loadArchive(ctx, a, tag)
}

// loadArchive prefers Docker's manifest.json, which has the tags. Newer files also have an
// index.json, which may lead to further platforms.
func (im *Importer) loadArchive(ctx context.Context, a archive, tag string) (*Image, error) {
	img, err := im.loadDockerSave(ctx, a, tag)
	if !errors.Is(err, ErrNotFound) && !errors.Is(err, ErrPlatform) {
		return img, err
	}
	img, layoutErr := im.loadLayout(ctx, a, tag)
	switch {
	case layoutErr == nil:
		return img, nil
	case errors.Is(err, ErrPlatform):
		return nil, err
	case errors.Is(layoutErr, ErrNotFound):
		return nil, invalidf("it has no manifest.json or index.json: it is incomplete, or contains plain files as docker export writes them; use docker save")
	}
	return nil, layoutErr
}

func (im *Importer) loadDockerSave(ctx context.Context, a archive, wanted string) (*Image, error) {
	data, err := a.readFile("manifest.json")
	if err != nil {
		return nil, err
	}
	type savedImage struct {
		Config           string
		RepoTags, Layers []string
	}
	var saved []savedImage
	if err := json.Unmarshal(data, &saved); err != nil {
		return nil, wrapReadError("its manifest.json", err)
	}
	if len(saved) == 0 {
		return nil, invalidf("its manifest.json lists no image")
	}
	saved, tags, err := chooseTagged(saved, wanted, func(s savedImage) []string { return s.RepoTags })
	if err != nil {
		return nil, err
	}
	configs := map[string]bool{}
	for _, s := range saved {
		configs[s.Config] = true
	}
	if len(configs) > 1 {
		return nil, &ChoiceError{images: len(configs), Tags: tags}
	}
	src, err := describeSaved(a, saved[0].Config, saved[0].Layers)
	if err != nil {
		return nil, err
	}
	return im.importSaved(ctx, cmp.Or(tags...), src)
}

func describeSaved(a archive, config string, layers []string) (src sourceImage, err error) {
	explainMissing := func(name string, err error) error {
		if errors.Is(err, ErrNotFound) {
			return invalidf("its part %.200q is missing; save the image again", name)
		}
		return err
	}
	if err := checkLayerCount(len(layers)); err != nil {
		return src, err
	}
	if src.config, err = a.readFile(config); err != nil {
		return src, explainMissing(config, err)
	}
	if m := configName.FindStringSubmatch(config); m != nil && digestOf(src.config) != "sha256:"+m[1] {
		return src, invalidf("its configuration does not match its digest; save the image again")
	}
	for _, name := range layers {
		r, size, err := a(name)
		if err != nil {
			return src, explainMissing(name, err)
		}
		r.Close()
		src.layers = append(src.layers, sourceLayer{size: size, open: func(context.Context) (io.ReadCloser, error) {
			r, _, err := a(name)
			return r, err
		}})
	}
	return src, nil
}

func (im *Importer) loadLayout(ctx context.Context, a archive, wanted string) (*Image, error) {
	data, err := a.readFile("index.json")
	if err != nil {
		return nil, err
	}
	var index manifest
	if err := json.Unmarshal(data, &index); err != nil {
		return nil, wrapReadError("its index.json", err)
	}
	listed := len(index.Manifests)
	chosen, tags, err := chooseTagged(slices.DeleteFunc(index.Manifests, isAttestation), wanted, func(d v1.Descriptor) []string {
		return []string{cmp.Or(d.Annotations["io.containerd.image.name"], d.Annotations["org.opencontainers.image.ref.name"])}
	})
	if err != nil {
		return nil, err
	}
	digests, platforms := map[string]bool{}, map[string]bool{}
	for _, d := range chosen {
		digests[d.Digest.Hex] = true
		if d.Platform != nil {
			platforms[d.Platform.String()] = true
		}
	}
	if len(digests) > max(1, len(platforms)) {
		return nil, &ChoiceError{images: len(digests), Tags: tags}
	}
	if len(chosen) > 0 && len(chosen) < listed {
		if data, err = json.Marshal(v1.IndexManifest{Manifests: chosen}); err != nil {
			return nil, err
		}
	}
	src, err := im.resolveManifest(ctx, a, data)
	if err != nil {
		return nil, err
	}
	tag := cmp.Or(tags...)
	if tag != "" && isBareTag(tag) {
		tag = "image:" + tag
	}
	return im.importSaved(ctx, tag, src)
}

func (im *Importer) importSaved(ctx context.Context, tag string, src sourceImage) (*Image, error) {
	if !savedName.MatchString(tag) {
		tag = "image"
	}
	img, err := im.importImage(ctx, src)
	if err != nil {
		return nil, err
	}
	img.Name = tag + "@" + digestOf(src.config)
	return img, nil
}

// ChoiceError is an ErrInvalid: a file or a layout has several images, or none with the wanted tag.
type ChoiceError struct {
	Tags   []string // the choices, as the file spells them
	wanted string
	images int
}

func (e *ChoiceError) Error() string {
	tags := cmp.Or(strings.Join(e.Tags, ", "), "untagged")
	if e.wanted != "" {
		return fmt.Sprintf("it has no image with the tag %.200q, only %.300q", e.wanted, tags)
	}
	return fmt.Sprintf("it contains %d images (%.300q)", e.images, tags)
}

// Unwrap makes the error an ErrInvalid.
func (e *ChoiceError) Unwrap() error { return ErrInvalid }

// chooseTagged returns the images that have the wanted tag, or all if it is "", and their tags.
func chooseTagged[T any](images []T, wanted string, tagsOf func(T) []string) (chosen []T, tags []string, err error) {
	var all []string
	for _, img := range images {
		own := slices.DeleteFunc(tagsOf(img), func(tag string) bool { return tag == "" })
		all = append(all, own...)
		if wanted == "" {
			chosen, tags = images, all
		} else if i := slices.IndexFunc(own, func(tag string) bool { return matchesTag(tag, wanted) }); i >= 0 {
			chosen, tags = append(chosen, img), append(tags, own[i])
		}
	}
	if wanted != "" && len(chosen) == 0 {
		return nil, nil, &ChoiceError{Tags: all, wanted: wanted}
	}
	return chosen, tags, nil
}

// isBareTag tells a tag such as "latest" from a whole name.
func isBareTag(tag string) bool { return !strings.ContainsAny(tag, ":/") }

// matchesTag accepts 1, web:1 and docker.io/library/web:1 for the saved name web:1.
func matchesTag(saved, wanted string) bool {
	if isBareTag(saved) || isBareTag(wanted) {
		return strings.HasSuffix(":"+saved, ":"+wanted)
	}
	a, errA := reference.ParseDockerRef(saved)
	b, errB := reference.ParseDockerRef(wanted)
	return saved == wanted || errA == nil && errB == nil && a.String() == b.String()
}
