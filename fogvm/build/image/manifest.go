package image

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"
	dockerspec "github.com/moby/docker-image-spec/specs-go/v1"
)

// ErrPlatform means that an image is for another system or processor. It comes with ErrInvalid.
var ErrPlatform = errors.New("wrong platform")

var errSchema1 = invalidf("its manifest has the obsolete schema 1; push it again with a current Docker")

// blobSource is a repository of a registry, or an OCI layout. Its content is not yet verified.
type blobSource interface {
	openManifest(context.Context, v1.Hash) (io.ReadCloser, error)
	openBlob(context.Context, v1.Hash) (io.ReadCloser, error)
}

type opener func(context.Context, v1.Hash) (io.ReadCloser, error)

// manifest is a manifest or an index.
type manifest struct {
	SchemaVersion int
	Manifests     []v1.Descriptor
	Config        v1.Descriptor
	Layers        []v1.Descriptor
}

// configFile is the part of an image's configuration that this package uses.
type configFile struct {
	OS, Architecture string
	Config           dockerspec.DockerOCIImageConfig
	RootFS           struct {
		DiffIDs []v1.Hash `json:"diff_ids"`
	}
}

// sourceImage is an image for one platform, whose layers have not been read.
type sourceImage struct {
	config []byte
	layers []sourceLayer // lowest first
}

func digestOf(data []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(data)) }

// resolveManifest follows indexes down to the image for this architecture.
func (im *Importer) resolveManifest(ctx context.Context, src blobSource, data []byte) (sourceImage, error) {
	const deepest = 4
	for range deepest {
		var m manifest
		if err := json.Unmarshal(data, &m); err != nil {
			return sourceImage{}, wrapReadError("its manifest", err)
		}
		if len(m.Manifests) == 0 {
			return describeImage(ctx, src, m)
		}
		chosen, err := choosePlatform(m.Manifests, im.arch())
		if err != nil {
			return sourceImage{}, err
		}
		if data, err = readDocument(ctx, src.openManifest, chosen, "its manifest"); err != nil {
			return sourceImage{}, err
		}
	}
	return sourceImage{}, invalidf("its indexes are nested too deeply")
}

func isAttestation(d v1.Descriptor) bool {
	hasSubject := d.Annotations["vnd.docker.reference.type"] != "" || d.Annotations["io.containerd.manifest.subject"] != ""
	return hasSubject || d.Platform != nil && d.Platform.OS == "unknown"
}

// choosePlatform prefers the lowest variant of an architecture, which every node can run.
func choosePlatform(manifests []v1.Descriptor, arch string) (v1.Descriptor, error) {
	var fitting, unmarked []v1.Descriptor
	var others []string
	for _, d := range manifests {
		switch p := d.Platform; {
		case isAttestation(d):
		case p == nil || p.Architecture == "":
			unmarked = append(unmarked, d)
		case p.OS == "linux" && p.Architecture == arch:
			fitting = append(fitting, d)
		default:
			others = append(others, p.OS+"/"+p.Architecture)
		}
	}
	switch {
	case len(fitting) > 0:
		return slices.MinFunc(fitting, func(a, b v1.Descriptor) int { return strings.Compare(a.Platform.Variant, b.Platform.Variant) }), nil
	case len(unmarked) > 0:
		return unmarked[0], nil
	case len(others) == 0:
		return v1.Descriptor{}, invalidf("its index lists only attestations, and no image")
	}
	slices.Sort(others)
	return v1.Descriptor{}, refusePlatform(strings.Join(slices.Compact(others), ", "), arch)
}

func refusePlatform(has, arch string) error {
	if strings.HasPrefix(has, "windows/") {
		return invalidf("%w: it is a Windows image, and guests run Linux; choose a tag for linux/%s", ErrPlatform, arch)
	}
	return invalidf("%w: it is built for %.200q; choose a tag for linux/%s, or build it with --platform linux/%[3]s", ErrPlatform, has, arch)
}

func checkLayerCount(n int) error {
	if n > MaxSourceLayers {
		return invalidf("it has %d layers, and the limit is %d; build it with fewer steps", n, MaxSourceLayers)
	}
	return nil
}

func describeImage(ctx context.Context, src blobSource, m manifest) (img sourceImage, err error) {
	switch kind := m.Config.MediaType; {
	case m.SchemaVersion == 1:
		return img, errSchema1
	case m.Config.Digest.Hex == "":
		return img, invalidf("its manifest lists no image")
	case strings.Contains(string(kind), ".helm."):
		return img, invalidf("it is a Helm chart, not a container image; use the image that its values.yaml names")
	case kind != types.OCIConfigJSON && kind != types.DockerConfigJSON && kind != "" && kind != "application/octet-stream":
		return img, invalidf("it is an artifact of type %.100q, not a container image", kind)
	}
	if err := checkLayerCount(len(m.Layers)); err != nil {
		return img, err
	}
	for _, d := range m.Layers {
		if kind := string(d.MediaType); kind != "" && !strings.Contains(kind, ".tar") || strings.HasSuffix(kind, "+encrypted") {
			return img, invalidf("it has a layer of type %.100q, which is not a readable file system", kind)
		}
		img.layers = append(img.layers, sourceLayer{size: d.Size, blob: d, open: func(ctx context.Context) (io.ReadCloser, error) {
			return openVerified(ctx, src.openBlob, d)
		}})
	}
	img.config, err = readDocument(ctx, src.openBlob, m.Config, "its configuration")
	return img, err
}

// importImage first runs the checks that need no layers, and then converts the layers.
func (im *Importer) importImage(ctx context.Context, src sourceImage) (*Image, error) {
	var c configFile
	if err := json.Unmarshal(src.config, &c); err != nil {
		return nil, wrapReadError("its configuration", err)
	}
	if c.OS != "" && c.OS != "linux" || c.Architecture != "" && c.Architecture != im.arch() {
		return nil, refusePlatform(c.OS+"/"+c.Architecture, im.arch())
	}
	if len(c.RootFS.DiffIDs) != len(src.layers) {
		return nil, invalidf("its manifest lists %d layers, but its configuration lists %d", len(src.layers), len(c.RootFS.DiffIDs))
	}
	declared := im.limits.newBudget()
	for i, id := range c.RootFS.DiffIDs {
		if src.layers[i].size < 0 {
			return nil, invalidf("layer %d has a negative size", i+1)
		}
		if err := declared.stream.spend(src.layers[i].size); err != nil {
			return nil, err
		}
		src.layers[i].diffID = id.String()
	}
	layers, err := im.importLayers(ctx, src.layers)
	if err != nil {
		return nil, err
	}
	return &Image{Config: c.Config, Layers: layers}, nil
}

func checkDocumentSize(part string, size int64) error {
	if size > maxDocument {
		return invalidf("%s is too large: more than %d MiB", part, maxDocument>>20)
	}
	return nil
}

func readDocument(ctx context.Context, open opener, d v1.Descriptor, part string) ([]byte, error) {
	if err := checkDocumentSize(part, d.Size); err != nil {
		return nil, err
	}
	r, err := openVerified(ctx, open, d)
	if err != nil {
		return nil, wrapReadError(part, err)
	}
	defer r.Close()
	data, err := io.ReadAll(r)
	return data, wrapReadError(part, err)
}

// openVerified ignores a descriptor's URLs: an image must not choose which hosts are contacted.
func openVerified(ctx context.Context, open opener, d v1.Descriptor) (io.ReadCloser, error) {
	sum, err := v1.Hasher(d.Digest.Algorithm)
	if err != nil {
		return nil, invalidf("its manifest has an entry without a usable digest")
	}
	r, err := open(ctx, d.Digest)
	switch {
	case errors.Is(err, ErrNotFound) && len(d.URLs) > 0:
		return nil, invalidf("%s is a foreign layer on another server, which is not contacted; push the image with all its layers", d.Digest)
	case errors.Is(err, ErrNotFound):
		return nil, invalidf("its part %s is missing; save or push the image again", d.Digest)
	case err != nil:
		return nil, err
	}
	return &verifyingReader{ReadCloser: r, want: d, sum: sum}, nil
}

func verifyContent(ctx context.Context, r io.Reader, d v1.Descriptor) error {
	verified, err := openVerified(ctx, func(context.Context, v1.Hash) (io.ReadCloser, error) { return io.NopCloser(contextReader{ctx, r}), nil }, d)
	if err == nil {
		_, err = io.Copy(io.Discard, verified)
	}
	return err
}

// verifyingReader reports the end of a blob only if its size and digest are right.
type verifyingReader struct {
	io.ReadCloser
	want v1.Descriptor
	sum  hash.Hash
	read int64
}

func (v *verifyingReader) Read(p []byte) (int, error) {
	n, err := v.ReadCloser.Read(p)
	v.sum.Write(p[:n])
	v.read += int64(n)
	switch {
	case v.read > v.want.Size:
		return 0, invalidf("%s is larger than its declared size of %d bytes", v.want.Digest, v.want.Size)
	case err == io.EOF && v.read < v.want.Size:
		return 0, invalidf("%s is truncated: it has %d bytes, but its declared size is %d", v.want.Digest, v.read, v.want.Size)
	case err == io.EOF && fmt.Sprintf("%x", v.sum.Sum(nil)) != v.want.Digest.Hex:
		return 0, invalidf("the content of %s does not match that digest; save or push the image again", v.want.Digest)
	}
	return n, err
}
