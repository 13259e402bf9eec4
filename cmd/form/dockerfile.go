package main

import (
	"context"
	"errors"

	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
)

// dockerBuild is one build of a Dockerfile.
type dockerBuild struct {
	dir     string            // the context
	file    string            // path of the Dockerfile, as messages show it
	inline  []byte            // the text, if there is no such file
	target  string            // the stage to build; "": the last
	args    map[string]string // values of ARG
	secrets map[string][]byte // by ID
	pull    image.PullPolicy
	noCache bool
	verbose bool
}

// buildDockerfile builds an image. Its error has an exit code and hints.
func (a *app) buildDockerfile(ctx context.Context, s *store.Store, b dockerBuild) (*image.Image, error) {
	return nil, errors.ErrUnsupported
}

// checkDockerfile finds the errors that the text of a Dockerfile shows, without any image.
func checkDockerfile(name string) error { return errors.ErrUnsupported }
