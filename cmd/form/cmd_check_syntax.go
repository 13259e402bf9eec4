package main

import (
	"errors"

	"github.com/spf13/cobra"
)

// newCheckSyntaxCommand lets the end-to-end tests check the commands that the console shows.
func newCheckSyntaxCommand() *cobra.Command {
	return &cobra.Command{
		Use: "check-syntax -- COMMAND [ARG...]", Short: "parse a command without running it", Hidden: true, Args: argsBetween(1, -1, "a COMMAND"),
		RunE: func(_ *cobra.Command, args []string) error {
			cmd, rest, err := newRootCommand(&app{}).Find(args)
			if err != nil {
				return err
			}
			if err := cmd.ParseFlags(rest); err != nil {
				return err
			}
			return errors.Join(cmd.ValidateArgs(cmd.Flags().Args()), cmd.ValidateRequiredFlags(), cmd.ValidateFlagGroups())
		},
	}
}
