package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/publish"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/store"
)

func newPackPublishCommand(a *app) *cobra.Command {
	var undo, yes, packages, history, members bool
	c := &cobra.Command{
		Use: "publish [CID|NAME]", Short: "let anybody, or the network's members, download a pack",
		Long: `Sends a pack with its base to the connected node, and signs that nodes may give it to anybody.
Prints its URL at that node's IPFS gateway. form pack pull and form ship take such a URL.

The pack's files and settings become public. Variables of --env, secrets and volumes are not part of
a pack. --undo stops the nodes from serving the pack, but cannot take back what others have downloaded.

With --members, only the members of this network get the pack, by the CID that the command prints.

--packages also publishes the packages that INSTALL took, even those from a private archive. Others
need them for form verify --rebuild.

Without an argument, lists your published packs.`,
		Example: `  form pack publish hello
  form pack publish hello --members
  form pack publish hello --undo`,
		Args: argsBetween(0, 1, "at most one CID or NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			switch {
			case undo && packages:
				return usererr.Errorf(api.ExitUsage, "--undo withdraws the pack with its packages, so omit --packages")
			case members && packages:
				return usererr.Errorf(api.ExitUsage, "only a gateway serves packages, and it serves anybody; omit --packages or --members")
			case len(args) == 0 && members:
				return usererr.Errorf(api.ExitUsage, "name the pack to share with the members").Hint("to list the packs: {form pack ls}")
			case len(args) == 0 && undo:
				return usererr.Errorf(api.ExitUsage, "name the pack to withdraw").Hint("to list your published packs: {form pack publish}")
			case len(args) == 0 && packages:
				return usererr.Errorf(api.ExitUsage, "name the pack to publish with its packages").Hint("to list the packs: {form pack ls}")
			case len(args) == 0:
				return a.withSwarm(ctx, func(c *client.Client) error { return a.listPublications(ctx, c) })
			}
			if undo {
				return a.withStoreAndSwarm(ctx, func(s *store.Store, c *client.Client) error { return a.runUnpublish(ctx, s, c, args[0]) })
			}
			return a.withStore(ctx, func(s *store.Store) error {
				id, err := a.resolvePack(ctx, s, args[0])
				if err != nil {
					return err
				}
				return a.withSwarm(ctx, func(c *client.Client) error {
					if err := publish.RefuseEarlierRelease(ctx, c, args[0], id); err != nil {
						return err
					}
					return a.runPublish(ctx, c, publish.Request{Pack: id, Packages: packages, History: history, MembersOnly: members}, yes)
				})
			})
		},
	}
	c.Flags().BoolVar(&undo, "undo", false, "withdraw the pack")
	c.Flags().BoolVar(&members, "members", false, "let only the members of this network download the pack")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "do not ask")
	c.Flags().BoolVar(&packages, "packages", false, "also publish the packages that INSTALL took, so that others can rebuild the pack")
	c.Flags().BoolVar(&history, "with-history", false, "also publish the files that a later step or commit has deleted")
	return c
}

func (a *app) runPublish(ctx context.Context, c *client.Client, r publish.Request, yes bool) error {
	plan, err := publish.NewPlan(ctx, c, r)
	if err != nil {
		return err
	}
	parts := "files and settings"
	if plan.Packages.Defined() {
		parts = "files, settings and packages"
	}
	who := "anybody"
	if r.MembersOnly {
		who = "every member of this network"
	}
	title := fmt.Sprintf("Let %s download the %s of %s? Downloads cannot be taken back.", who, parts, plan.Root.Name)
	if ok, err := a.confirm(ctx, title, "Publish", "Cancel", yes); !ok {
		return err
	}
	p, err := publish.Apply(ctx, c, plan)
	if err != nil {
		return err
	}
	return a.p.PrintLine(p, cmp.Or(p.URL, p.Pack))
}

func (a *app) runUnpublish(ctx context.Context, s *store.Store, c *client.Client, arg string) error {
	id, err := publish.Find(ctx, c, s, arg)
	if err != nil {
		return err
	}
	if err := publish.Withdraw(ctx, c, id); err != nil {
		return err
	}
	a.p.Note("the pack is no longer published; copies that others have downloaded remain")
	return a.answerCID(id)
}

func (a *app) listPublications(ctx context.Context, c *client.Client) error {
	list, err := publish.List(ctx, c)
	if err != nil {
		return err
	}
	return answerTable(a, list, []string{"NAME", "CID", "URL"}, func(p publish.Publication) []string {
		if p.MembersOnly {
			return []string{p.Name, p.Pack, "none: for members only"}
		}
		return []string{p.Name, p.Pack, cmp.Or(p.URL, "none at this node")}
	})
}
