package dockerfile

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"

	"github.com/moby/buildkit/client/llb/sourceresolver"
	dockerspec "github.com/moby/docker-image-spec/specs-go/v1"
	"github.com/opencontainers/go-digest"

	"github.com/formthefog/formation/fogvm/build/image"
)

// A resolver serves the front end's concurrent requests for image configurations.
type resolver struct {
	options Options
	check   func(*image.Image) error // the file's budget, with the variables of an image

	mu     sync.Mutex
	pulled map[string]*image.Image // by full reference
}

// A pullError carries an error of Options.Pull through the front end, which wraps it.
type pullError struct{ error }

func (r *resolver) ResolveImageConfig(ctx context.Context, ref string, opt sourceresolver.Opt) (string, digest.Digest, []byte, error) {
	platform := opt.ImageOpt.Platform
	if platform.OS != "linux" || platform.Architecture != r.options.Arch {
		return "", "", nil, fmt.Errorf("the image is requested for %s/%s, but the build is for linux/%s; remove --platform",
			platform.OS, platform.Architecture, r.options.Arch)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	img := r.pulled[ref]
	if img == nil {
		var err error
		if img, err = r.options.Pull(ctx, strings.TrimPrefix(ref, "docker.io/library/")); err != nil {
			return "", "", nil, pullError{err}
		}
		if err := r.check(img); err != nil {
			return "", "", nil, err
		}
		r.pulled[ref] = img
	}
	config := dockerspec.DockerOCIImage{Config: img.Config,
		Platform: *platform}
	for _, layer := range img.Layers { // the front end treats an image without layers as scratch
		config.RootFS.DiffIDs = append(config.RootFS.DiffIDs, digest.NewDigestFromBytes(digest.SHA256, layer.SHA256))
	}
	text, err := json.Marshal(config)
	return ref, "", text, err
}
