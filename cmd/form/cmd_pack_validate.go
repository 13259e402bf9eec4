package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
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
				return usererr.Errorf(api.ExitUsage, "%s is not a folder", name).Hint("{form pack validate . -f %s}, or {form pack validate %s}", file, file)
			case !isDir:
				name, file = filepath.Dir(name), name
			}
			v, err := packer.Validate(name, file)
			if err != nil {
				return err
			}
			return a.printValidation(v)
		},
	}
	c.Flags().StringVarP(&file, "file", "f", "", "the Formfile, if it is outside the folder that is built")
	return c
}

func (a *app) printValidation(v packer.Validation) error {
	for _, w := range v.Warnings {
		a.p.Raw(w.String())
	}
	err := a.p.PrintResult(v, func(w io.Writer) {
		if v.OK {
			fmt.Fprintf(w, "%s: ok\n", v.File)
		}
		for _, e := range v.Errors {
			fmt.Fprintln(w, e.Error())
		}
	})
	if err != nil || v.OK {
		return err
	}
	e := usererr.Errorf(api.ExitUsage, "%s: %s", v.File, phrase.Count(len(v.Errors), "error"))
	for _, fe := range v.Errors {
		if fe.Hint != "" {
			e.Hint("line %d: %s", fe.Line, fe.Hint)
		}
	}
	if len(e.Hints) == 0 && v.Dockerfile {
		e.Hint("the supported Dockerfile features are listed in docs/how-to/run-an-image.md")
	}
	if len(e.Hints) == 0 {
		e.Hint("the Formfile language is described in docs/formfile.md")
	}
	return e
}
