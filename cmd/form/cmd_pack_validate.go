package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/store/formfile"
)

func newPackValidateCommand(a *app) *cobra.Command {
	file := ""
	c := &cobra.Command{
		Use: "validate [FILE|DIR]", Short: "check a Formfile or a Dockerfile",
		Long: `Prints "FILE: ok", or prints every error as FILE:LINE:COL: message and exits 2. For a folder
(default .), it checks the Formfile, or else the Dockerfile.

It also warns about files that a Formfile copies but that do not exist yet. It looks for them
next to the Formfile, or in DIR if you use -f.`,
		Args: argsBetween(0, 1, "at most one FILE"),
		RunE: func(_ *cobra.Command, args []string) error {
			name := argOr(args, 0, ".")
			info, err := os.Stat(name)
			isDir := err == nil && info.IsDir()
			switch {
			case file != "" && !isDir:
				return usererr.Errorf(api.ExitUsage, "%s is not a folder", name).Hint("form pack validate . -f %s, or form pack validate %s", file, file)
			case !isDir:
				name, file = filepath.Dir(name), name
			}
			src, err := findInFolder(name, file)
			if err != nil {
				return err
			}
			return a.runValidate(src)
		},
	}
	c.Flags().StringVarP(&file, "file", "f", "", "the Formfile, if it is outside the folder that is built")
	return c
}

type validation struct {
	File     string              `json:"file"`
	OK       bool                `json:"ok"`
	Errors   formfile.ErrorList  `json:"errors"`
	Warnings []*formfile.Warning `json:"warnings"`
}

// validateSource checks a Dockerfile, or a Formfile and the Dockerfile that it builds on.
func validateSource(src packSource) ([]*formfile.Warning, error) {
	switch src.kind {
	case sourceDockerfile:
		return nil, checkDockerfile(src.name)
	case sourceArchive:
		return nil, usererr.Errorf(api.ExitUsage, "%s is an image, and has no text to validate", src.name).Hint("importing an image checks it: form pack build %s", src.name)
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
		return append(warnings, neededByBuild(absent)...), nil
	}
	if from.kind == sourceDockerfile {
		err = checkDockerfile(from.name)
	}
	return warnings, err
}

func (a *app) runValidate(src packSource) error {
	file := src.name
	warnings, err := validateSource(src)
	v := validation{File: file, Errors: formfile.ErrorList{}, Warnings: orEmpty(warnings)}
	if err != nil && !errors.As(err, &v.Errors) {
		return err
	}
	v.OK = len(v.Errors) == 0
	for _, w := range v.Warnings {
		a.p.Raw(w.String())
	}
	err = a.p.PrintResult(v, func(w io.Writer) {
		if v.OK {
			fmt.Fprintf(w, "%s: ok\n", file)
		}
		for _, e := range v.Errors {
			fmt.Fprintln(w, e.Error())
		}
	})
	if err != nil || v.OK {
		return err
	}
	e := usererr.Errorf(api.ExitUsage, "%s: %s", file, phrase.Count(len(v.Errors), "error"))
	for _, fe := range v.Errors {
		if fe.Hint != "" {
			e.Hint("line %d: %s", fe.Line, fe.Hint)
		}
	}
	if len(e.Hints) == 0 && src.kind == sourceDockerfile {
		e.Hint("the supported Dockerfile features are listed in docs/images.md")
	}
	if len(e.Hints) == 0 {
		e.Hint("the Formfile language is described in docs/formfile.md")
	}
	return e
}

// contextWarnings lists the files that a build would miss in its folder. They are not errors,
// because a script may create them before the build. A Formfile from a pipe has no folder.
func contextWarnings(dir, file string, f *formfile.File) (out []*formfile.Warning, err error) {
	info, err := os.Stat(file)
	if err != nil || !info.Mode().IsRegular() {
		return nil, err
	}
	in := buildInput{file: f}
	if in.dir, err = filepath.Abs(dir); err == nil {
		in.formfile, err = filepath.Abs(file)
	}
	if err != nil {
		return nil, fmt.Errorf("validate: %w", err)
	}
	missing, err := checkContext(in)
	return neededByBuild(missing), err
}

func neededByBuild(missing formfile.ErrorList) (out []*formfile.Warning) {
	for _, e := range missing {
		out = append(out, &formfile.Warning{File: e.File, Line: e.Line, Col: e.Col, Msg: e.Msg + "; the build needs it"})
	}
	return out
}
