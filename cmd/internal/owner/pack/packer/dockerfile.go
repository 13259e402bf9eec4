package packer

import (
	"context"
	"errors"
	"os"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/dockerfile"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/formfile"
)

// dockerfileOrigin starts the name of an image that a Dockerfile has built.
const dockerfileOrigin = "Dockerfile on "

// DockerBuild describes the build of a Dockerfile.
type DockerBuild struct {
	Dir     string            // the build context
	File    string            // path of the Dockerfile, as messages show it
	Inline  []byte            // the text, if there is no such file
	Target  string            // the stage to build; "" means the last
	Args    map[string]string // values of ARG
	Secrets map[string][]byte // by ID
	Pull    image.PullMode
	NoCache bool
	Verbose bool
}

// checkDockerfile checks the text of a Dockerfile, without pulling any image.
func checkDockerfile(name string) error {
	text, err := readDockerfile(name)
	if err != nil {
		return err
	}
	return explainDockerfile(dockerfile.Check(name, text))
}

// PreviewDockerfile finds the mistakes of a build that need no image. It returns the settings of the
// result, without layers, or nil if they depend on an image.
func PreviewDockerfile(ctx context.Context, b DockerBuild) (_ *image.Image, err error) {
	text := b.Inline
	if len(text) == 0 {
		if text, err = readDockerfile(b.File); err != nil {
			return nil, err
		}
	}
	needsImage := errors.New("the build needs an image")
	compiled, err := dockerfile.Compile(ctx, b.File, text, dockerfile.Options{
		Target: b.Target, Args: b.Args, Arch: DefaultArch,
		Pull: func(context.Context, string) (*image.Image, error) { return nil, needsImage },
	})
	if errors.Is(err, needsImage) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return &image.Image{Name: "Dockerfile", Config: compiled.Config}, nil
}

func readDockerfile(name string) (text []byte, err error) {
	text, err = ReadFileStart(name, dockerfile.MaxBytes+1)
	if errors.Is(err, os.ErrNotExist) {
		return nil, usererr.Errorf(api.ExitNotFound, "Dockerfile %s does not exist", name).Hint("check the path, including upper and lower case")
	}
	return text, err
}

// explainDockerfile formats a Dockerfile's error like a Formfile's. A failed pull keeps its exit
// code.
func explainDockerfile(err error) error {
	bad, ok := errors.AsType[*dockerfile.Error](err)
	if !ok {
		return err
	}
	if pull, ok := errors.AsType[*usererr.Error](err); ok {
		return &usererr.Error{Code: pull.Code, Text: bad.Error(), Hints: pull.Hints, Err: err}
	}
	return formfile.ErrorList{{File: bad.File, Line: bad.Line, Col: 1, Msg: bad.Err.Error()}}
}
