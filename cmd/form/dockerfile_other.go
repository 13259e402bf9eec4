//go:build !linux

package main

import (
	"context"

	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
)

func (a *app) buildDockerfile(context.Context, *store.Store, dockerBuild) (*image.Image, error) {
	return nil, errNotLinux()
}
