package main

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/servers"
	"github.com/formthefog/formation/internal/lists"
)

func newNodeUpgradeCommand(a *app) *cobra.Command {
	var o loginOptions
	var pack string
	c := &cobra.Command{
		Use: "upgrade [[USER@]HOST[:PORT]...]", Short: "upgrade all your servers over ssh, one after another",
		Long: `Upgrades the named servers, or all that you operate, to the version of this form. Their VMs keep
running. After each server, the command waits until your apps and their copies are as well as before.
It stops at the first server that fails; repeat it to go on.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			targets, err := a.listServers(cmd.Context(), o, args)
			if err != nil {
				return err
			}
			all, steps := []servers.Added{}, []string{}
			for n, t := range targets {
				done, err := a.upgradeNode(cmd.Context(), o, t, pack)
				if err != nil {
					if left := targets[n+1:]; len(left) > 0 {
						a.p.Note("stopped at %s, before %s", t, lists.Join(left, ", ", rootshell.Target.String))
					}
					return err
				}
				all, steps = append(all, done), append(steps, lists.Map(done.Steps, func(step string) string { return t.Host + ": " + step })...)
			}
			if o.dryRun {
				return a.answerSteps(steps)
			}
			return answerEach(a, all, func(done servers.Added) string { return done.Name + " has version " + done.Version })
		},
	}
	o.addFlags(c.Flags())
	c.Flags().StringVar(&pack, "package", "", "the Debian package to install (default: that of this form's release)")
	return c
}

func (a *app) listServers(ctx context.Context, o loginOptions, named []string) (targets []rootshell.Target, err error) {
	for _, text := range named {
		t, err := o.target(text)
		if err != nil {
			return nil, err
		}
		targets = append(targets, t)
	}
	given, err := o.target("")
	if err != nil || len(named) > 0 {
		return targets, err
	}
	laptop, err := a.laptop(o, given)
	if err == nil {
		targets, err = laptop.ListServers(ctx)
	}
	for n := range targets {
		targets[n].Identity = cmp.Or(given.Identity, targets[n].Identity)
	}
	return targets, err
}

// upgradeNode returns only the steps for --dry-run.
func (a *app) upgradeNode(ctx context.Context, o loginOptions, t rootshell.Target, pack string) (done servers.Added, err error) {
	laptop, err := a.laptop(o, t)
	if err != nil {
		return done, err
	}
	plan, err := laptop.PlanUpgrade(ctx, t, pack)
	if err != nil {
		return done, err
	}
	defer plan.Close()
	if o.dryRun {
		return servers.Added{Steps: plan.Steps}, nil
	}
	for _, step := range plan.Steps {
		a.p.Note("%s: %s", t.Host, step)
	}
	return plan.ApplyUpgrade(ctx)
}
