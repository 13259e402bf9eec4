package packer

import (
	"context"
	"fmt"
	"path"
	"strings"

	"github.com/distribution/reference"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/rootnode"
)

// HasOwnersFile reports whether a Formfile or a Dockerfile has built a pack.
func HasOwnersFile(root *rootnode.Root) bool {
	return root.Source != nil || root.Run.Image == "" || strings.HasPrefix(root.Run.Image, dockerfileOrigin)
}

// ListBaseVolumes returns the volumes that a pack has from a registry's image, and not from its owner's files or
// flags. name is the pack's Run.Image. It pulls that image if this machine lacks it.
func (p *Packer) ListBaseVolumes(ctx context.Context, name string) (paths []string, err error) {
	name = strings.TrimPrefix(name, dockerfileOrigin)
	if name == "" || name == "scratch" {
		return nil, nil
	}
	named, err := reference.ParseNamed(name)
	if err != nil {
		return nil, fmt.Errorf("%.200q is no image of a registry: %w", name, err)
	}
	pinned, ok := named.(reference.Canonical)
	if !ok {
		return nil, fmt.Errorf("%.200q has no digest", name)
	}
	img, err := p.pullImage(progress.WithObserver(ctx, nil), pinned.Name()+"@"+pinned.Digest().String(), image.PullMissing)
	if err != nil {
		return nil, err
	}
	for at := range img.Config.Volumes { // any order: callers only search the list
		paths = append(paths, path.Join("/", at))
	}
	return paths, nil
}
