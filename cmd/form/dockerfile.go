package main

import (
	"errors"
	"os"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/internal/dockerfile"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store/formfile"
)

// dockerBuild is one build of a Dockerfile.
type dockerBuild struct {
	dir     string            // the build context
	file    string            // path of the Dockerfile, as messages show it
	inline  []byte            // the text, if there is no such file
	target  string            // the stage to build; "" means the last
	args    map[string]string // values of ARG
	secrets map[string][]byte // by ID
	pull    image.PullPolicy
	noCache bool
	verbose bool
}

// checkDockerfile checks the text of a Dockerfile, without pulling any image.
func checkDockerfile(name string) error {
	text, err := readDockerfile(name)
	if err != nil {
		return err
	}
	return explainDockerfile(dockerfile.Check(name, text))
}

func readDockerfile(name string) (text []byte, err error) {
	text, err = readFileStart(name, dockerfile.MaxBytes+1)
	if errors.Is(err, os.ErrNotExist) {
		return nil, cli.Errorf(api.ExitNotFound, "Dockerfile %s does not exist", name).Hint("check the path, including upper and lower case")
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
	if pull, ok := errors.AsType[*cli.Error](err); ok {
		return &cli.Error{Code: pull.Code, Text: bad.Error(), Hints: pull.Hints, Err: err}
	}
	return formfile.ErrorList{{File: bad.File, Line: bad.Line, Col: 1, Msg: bad.Err.Error()}}
}
