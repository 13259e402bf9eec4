package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/internal/owner/admin"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
)

func newKeyDelegateCommand(a *app) *cobra.Command {
	remove := false
	c := &cobra.Command{
		Use: "delegate INSTANCE KEY", Short: "let another key change an instance",
		Long: `Makes KEY a delegate of INSTANCE. A delegate may scale, stop, start, restart and update the
instance. It cannot delete the instance, read or set its secrets, name other delegates, or
change its partition contract or voters. The delegation lasts until you use --remove or
revoke the key with form key device rm.

A delegate that is also one of your devices (form key device add) connects by setting
FORM_KEY_FILE and FORM_OWNER.`,
		Args: argsBetween(2, 2, "an INSTANCE and a KEY"),
		RunE: func(cmd *cobra.Command, args []string) error {
			key, err := parseDeviceKey(args[1])
			if err != nil {
				return err
			}
			done := "delegated"
			if remove {
				done = "delegate removed"
			}
			return a.changeInstances(cmd.Context(), args[:1], done, "", false,
				func(ctx context.Context, c *client.Client, i api.Instance) error {
					return admin.Delegate(ctx, c, i, key, !remove)
				})
		},
	}
	c.Flags().BoolVar(&remove, "remove", false, "remove the delegate")
	return c
}
