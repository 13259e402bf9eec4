package main

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

func newEnvCommand(a *app) *cobra.Command {
	c := newGroupCommand("env", "change the variables of an instance",
		newEnvEditCommand(a, "set INSTANCE K=V...", "set variables", ""),
		newEnvEditCommand(a, "unset INSTANCE K...", "remove variables", "-"))
	c.Long = "The same as form update --env. Only your own key and the instance's hosts can read the values."
	return c
}

// newEnvEditCommand returns form update with an --env for each argument, which gets suffix.
func newEnvEditCommand(a *app, use, short, suffix string) *cobra.Command {
	update := newUpdateCommand(a)
	c := &cobra.Command{
		Use: use, Short: short, Args: argsBetween(2, -1, "an INSTANCE and variables"),
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, variable := range args[1:] {
				if suffix != "" && strings.Contains(variable, "=") {
					return usererr.Errorf(api.ExitUsage, "%s takes names without values; nothing was changed", cmd.CommandPath()).Hint("usage: %s", cmd.UseLine())
				}
				if err := update.Flags().Set("env", variable+suffix); err != nil {
					return err
				}
			}
			update.SetContext(cmd.Context())
			return update.RunE(update, args[:1])
		},
	}
	c.Flags().AddFlag(update.Flags().Lookup("wait"))
	c.Flags().AddFlag(update.Flags().Lookup("no-wait"))
	return c
}
