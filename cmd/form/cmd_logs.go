package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/usererr"
)

func newManageLogsCommand(a *app) *cobra.Command {
	var o client.LogsRequest
	c := &cobra.Command{
		Use: "logs INSTANCE[/N]", Short: "print an instance's output",
		Long: `Prints the output of an instance's entrypoint: of all replicas, or with /N of one. If there
are several replicas, each line starts with the replica's name.

A replica's node keeps the last 4 to 8 MiB, across restarts. The log starts empty whenever the
replica gets a new disk, as after a release with other files or a move to another node.`,
		Args: argsBetween(1, 1, "one INSTANCE or replica (name/0)"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.Tail < 0 {
				return usererr.Errorf(api.ExitUsage, "--tail: %d is negative", o.Tail)
			}
			return a.withInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
				err := c.Logs(cmd.Context(), i, h, o, func(l api.LogLine, several bool) error {
					if several {
						return a.p.Event(l, fmt.Sprintf("%s/%d | %s", i.Name, l.Slot, l.Text))
					}
					return a.p.Event(l, l.Text)
				})
				if o.Follow {
					return ignoreInterrupt(cmd.Context(), err)
				}
				return err
			})
		},
	}
	c.Flags().BoolVarP(&o.Follow, "follow", "f", false, "keep printing new lines")
	c.Flags().IntVarP(&o.Tail, "tail", "n", 0, "print only this many lines from the end (0: all)")
	return c
}
