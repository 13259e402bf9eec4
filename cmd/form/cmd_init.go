package main

import (
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
)

func newInitCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "init [DIR]", Short: "write a Formfile to start an app from", Args: argsBetween(0, 1, "at most one DIR"),
		Long: "Writes a Formfile into the folder. An app with a Dockerfile or a compose file needs none.",
		RunE: func(_ *cobra.Command, args []string) error {
			dir := append(args, ".")[0]
			path, err := packer.WriteStarter(dir)
			if err != nil {
				return err
			}
			a.p.Note("describe your app in this file, and then run {form ship %s}; a new machine first needs {form kit init}", dir)
			return a.p.PrintLine(map[string]string{"file": path}, path)
		},
	}
}
