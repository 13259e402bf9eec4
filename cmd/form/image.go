package main

import (
	"context"
	"errors"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
)

// importer brings images into s.
func (a *app) importer(s *store.Store) (*image.Importer, error) { return nil, errors.ErrUnsupported }

// pullImage imports an image of a registry. Its error has an exit code and hints.
func (a *app) pullImage(ctx context.Context, s *store.Store, ref string, policy image.PullPolicy) (*image.Image, error) {
	return nil, errors.ErrUnsupported
}

// putImagePack signs a pack that runs the image as cfg says, with the default base's kernel.
func (a *app) putImagePack(ctx context.Context, s *store.Store, name string, img *image.Image, cfg store.RunConfig) (cid.Cid, error) {
	return cid.Undef, errors.ErrUnsupported
}
