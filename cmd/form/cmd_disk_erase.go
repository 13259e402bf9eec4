package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/restore"
	"github.com/formthefog/formation/internal/text/phrase"
)

func newDiskEraseCommand(a *app) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use: "erase INSTANCE[/N]", Short: "erase the volumes of a deleted instance now",
		Long: `Erases the volumes that deleted instances of this name or ID have left, with their checkpoints,
on all nodes. Afterwards form restore --deleted cannot bring them back. An instance that
exists is never touched, even if it has the same name.

The nodes delete the files, and do not overwrite them.`,
		Example: `  form rm db
  form disk erase db`,
		Args: argsBetween(1, 1, "one deleted INSTANCE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			h, err := client.ParseRef(args[0])
			if err != nil {
				return err
			}
			return a.withSwarm(cmd.Context(), func(c *client.Client) error { return a.eraseVolumes(cmd.Context(), c, h, yes) })
		},
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	return c
}

func (a *app) eraseVolumes(ctx context.Context, c *client.Client, h client.Ref, yes bool) error {
	p, err := restore.PlanErase(ctx, c, h)
	if err != nil {
		return err
	}
	describe := func(v restore.NodeVolumes) string {
		return fmt.Sprintf("%s/%d on %s (%s, ID %s)", v.Name, v.Slot, a.nodeName(v.Node), phrase.Bytes(v.Used), v.ID)
	}
	question := "Erase these volumes and their checkpoints for good?"
	for _, v := range p.Volumes {
		question += "\n  " + describe(v)
	}
	if ok, err := a.confirm(ctx, question, "Erase", "Keep", yes); err != nil || !ok {
		return err
	}
	erased, err := restore.Erase(ctx, c, p)
	if len(erased) == 0 {
		return err
	}
	return errors.Join(answerEach(a, erased, func(v restore.NodeVolumes) string { return "erased the volumes of " + describe(v) }), err)
}
