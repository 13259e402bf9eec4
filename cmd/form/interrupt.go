package main

import (
	"context"
	"errors"
	"slices"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/lists"
)

// leavesRestToNodes reports whether a command only waits once it has signed. An interrupted move withdraws its order,
// and a restore or a clone tells by itself how it goes on.
func leavesRestToNodes(cmd *cobra.Command) bool {
	return cmd.Flag("no-wait") != nil && cmd.Name() != "move" || slices.Contains([]string{"new", "commit", "down"}, cmd.Name())
}

// explainInterrupt tells which changes take effect although the user has ended a command. Other errors stay as they are.
func explainInterrupt(cmd *cobra.Command, signed []client.SignedChange, err error) error {
	if !errors.Is(err, context.Canceled) || len(signed) == 0 || !leavesRestToNodes(cmd) {
		return err
	}
	e := usererr.Errorf(api.ExitFailed, "interrupted, but the change of %s is signed, and the nodes carry it out without form",
		lists.Join(signed, ", ", func(s client.SignedChange) string { return s.Name }))
	e.Err = err
	if cmd.Name() == "up" || cmd.Name() == "down" {
		e.Hint("other services may still be unchanged; to finish, run the command again")
	}
	for _, s := range signed {
		if s.Stops {
			e.Hint("to follow it: {form inspect %s}", s.Name)
		} else {
			e.Hint("to follow it: {form wait %s}", s.Name)
		}
		if s.Undo != nil {
			e.Hint("to undo it: %s", s.Undo)
		}
	}
	return e
}
