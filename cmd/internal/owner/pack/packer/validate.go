package packer

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build"
	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/store/formfile"
)

// Validation is the result of checking a Formfile or a Dockerfile.
type Validation struct {
	File       string              `json:"file"`
	OK         bool                `json:"ok"`
	Errors     formfile.ErrorList  `json:"errors"`
	Warnings   []*formfile.Warning `json:"warnings"`
	Dockerfile bool                `json:"-"`
}

// Validate checks the file that builds dir, without building anything. file may be "", as in
// Request. Mistakes in the text are part of the result, and not an error.
func Validate(dir, file string) (Validation, error) {
	src, err := findInFolder(dir, file)
	if err != nil {
		return Validation{}, err
	}
	warnings, err := validateSource(src)
	v := Validation{File: src.name, Errors: formfile.ErrorList{}, Warnings: append([]*formfile.Warning{}, warnings...), Dockerfile: src.kind == sourceDockerfile}
	if err != nil && !errors.As(err, &v.Errors) {
		return v, err
	}
	if src.kind == sourceFormfile {
		_, err := buildInput{source: src}.loadLock()
		if e, isDamaged := errors.AsType[*lockfile.Error](err); isDamaged {
			v.Errors = append(v.Errors, &formfile.Error{
				File: e.File, Line: e.Line, Col: 1, Msg: e.Msg, Hint: "restore " + e.File + ", or write a new one with the newest packages: form pack build --no-cache",
			})
		} else if err != nil {
			return v, err
		}
	}
	v.OK = len(v.Errors) == 0
	return v, nil
}

// validateSource checks a Dockerfile, or a Formfile and the Dockerfile that it builds on.
func validateSource(src packSource) ([]*formfile.Warning, error) {
	switch src.kind {
	case sourceDockerfile:
		return nil, checkDockerfile(src.name)
	case sourceArchive:
		return nil, usererr.Errorf(api.ExitUsage, "%s is an image, and has no text to validate", src.name).
			Hint("importing an image checks it: {form pack build %s}", src.name)
	}
	text, err := readFormfileText(src.name)
	if err != nil {
		return nil, err
	}
	f, err := formfile.Parse(src.name, text)
	if err != nil {
		return nil, err
	}
	missing, err := contextWarnings(src.dir, src.name, f)
	if err != nil {
		return nil, err
	}
	warnings := append(f.Warnings, missing...)
	from, err := findFromFile(src.dir, f)
	if absent := formfile.ErrorList(nil); errors.As(err, &absent) {
		return append(warnings, neededByBuild(f.Source, f.FromPos, absent[0].Msg)), nil
	}
	if from.kind == sourceDockerfile {
		err = checkDockerfile(from.name)
	}
	return warnings, err
}

// contextWarnings lists the files that a build would miss in its folder. They are not errors,
// because a script may create them before the build. A Formfile from a pipe has no folder.
func contextWarnings(dir, file string, f *formfile.File) (out []*formfile.Warning, err error) {
	info, err := os.Stat(file)
	if err != nil || !info.Mode().IsRegular() {
		return nil, err
	}
	var in buildInput
	if in.dir, err = filepath.Abs(dir); err == nil {
		in.formfile, err = filepath.Abs(file)
	}
	if err != nil {
		return nil, fmt.Errorf("validate: %w", err)
	}
	missing, err := build.CheckContext(in.dir, in.inContext(), f)
	for _, e := range missing {
		out = append(out, neededByBuild(e.File, e.Pos, e.Msg))
	}
	return out, err
}

func neededByBuild(file string, at formfile.Pos, problem string) *formfile.Warning {
	return &formfile.Warning{File: file, Line: at.Line, Col: at.Col, Msg: problem + "; the build needs it"}
}
