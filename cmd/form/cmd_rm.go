package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/lists"
)

func newRmCommand(a *app) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use: "rm INSTANCE...", Short: "delete instances",
		Long: `Deletes instances. Nodes keep their volumes and the files that they have written for seven
days, and form restore --deleted brings them back. form disk erase erases them at once.`,
		Args: argsBetween(1, -1, "one INSTANCE or more"),
		RunE: func(cmd *cobra.Command, args []string) error { return a.runDelete(cmd.Context(), args, yes) },
	}
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask for confirmation")
	c.Flags().BoolVarP(&yes, "force", "f", false, "the same as --yes")
	c.Flags().Lookup("force").Hidden = true
	return c
}

func (a *app) runDelete(ctx context.Context, args []string, yes bool) (err error) {
	var hosts []client.Ref
	for _, arg := range args {
		h, err := client.ParseWholeRef(arg)
		if err != nil {
			return err
		}
		hosts = append(hosts, h)
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	list, err := a.findOwnInstances(ctx, c, hosts)
	if err != nil {
		if len(hosts) > 1 {
			a.p.Note("nothing was deleted")
		}
		return err
	}
	if a.asks(yes) { // a plan asks the nodes, which a script need not wait for
		for _, i := range list {
			if err := lifecycle.PlanDelete(ctx, c, i); err != nil {
				return err
			}
		}
	}
	if ok, err := a.confirmDelete(ctx, list, yes); err != nil || !ok {
		return err
	}
	n, err := lifecycle.Delete(ctx, c, list...)
	if n == 0 {
		return err
	}
	done := lists.Map(list[:n], func(i api.Instance) change { return change{i.ID, i.Name, "deleted", i.Simulated} })
	return errors.Join(answerLines(a, done), err)
}

// findOwnInstances resolves hosts to instances of the caller, without duplicates.
func (a *app) findOwnInstances(ctx context.Context, c *client.Client, hosts []client.Ref) ([]api.Instance, error) {
	var list, named []api.Instance
	for _, h := range hosts {
		i, err := c.FindWhole(ctx, h)
		if err == nil {
			err = c.RequireOwner(i)
		}
		if err != nil {
			return nil, err
		}
		named = append(named, i)
		if !slices.ContainsFunc(list, func(o api.Instance) bool { return o.ID == i.ID }) {
			list = append(list, i)
		}
	}
	return list, client.RequireWholeVMs(named)
}

func (a *app) confirmDelete(ctx context.Context, list []api.Instance, yes bool) (bool, error) {
	title := fmt.Sprintf("Delete %s and its disks?", list[0].Name)
	if len(list) > 1 {
		title = fmt.Sprintf("Delete %d instances and their disks?", len(list))
	}
	return a.confirm(ctx, title, "Delete", "Keep", yes)
}
