package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/notify"
	"github.com/formthefog/formation/internal/lists"
)

func newNotifyCommand(a *app) *cobra.Command {
	add := &cobra.Command{
		Use: "add URL", Short: "have the nodes report to a webhook", Args: argsBetween(1, 1, "a URL, or - to read it from standard input"),
		Long: `The nodes post what form ls --attention calls critical or a warning, and its end, also while this
machine is off. ntfy, Slack and Discord accept the message. The URL is a secret: only you and up
to eight nodes that may run your instances can read it. With - it comes from standard input.`,
		Example: `  form notify add https://ntfy.sh/my-secret-topic`,
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, args []string) error {
			url := args[0]
			if url == "-" {
				text, err := readLimited(a.stdin, "standard input")
				url = string(text)
				if err != nil {
					return err
				}
			}
			added, err := notify.Add(ctx, c, url)
			if err != nil {
				return err
			}
			a.p.Note("known to %s; to send a message now: {form notify test}", lists.Join(added.Nodes, ", ", a.nodeName))
			return a.p.PrintLine(added, added.ID)
		}),
	}
	ls := &cobra.Command{
		Use: "ls", Short: "list your webhooks, without their secret paths", Args: noArgs(),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			list, err := notify.List(ctx, c)
			if err != nil {
				return err
			}
			return answerTable(a, list, []string{"ID", "HOST", "KNOWN TO"}, func(l notify.Listed) []string {
				return []string{l.ID, l.Host, lists.Join(l.Nodes, ", ", a.nodeName)}
			})
		}),
	}
	rm := &cobra.Command{
		Use: "rm ID|URL", Short: "end a webhook", Args: argsBetween(1, 1, "an ID or a URL"),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, args []string) error {
			removed, err := notify.Remove(ctx, c, args[0])
			if err != nil {
				return err
			}
			return a.p.PrintLine(removed, "removed "+removed.ID)
		}),
	}
	test := &cobra.Command{
		Use: "test [ID|URL]", Short: "send one message, and check that every node can reach the webhook", Args: argsBetween(0, 1, "at most one ID or URL"),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, args []string) error {
			tested, err := notify.Test(ctx, c, argOr(args, 0, ""))
			if err != nil {
				return err
			}
			return a.p.PrintLine(tested, "sent to "+lists.Join(tested, ", ", func(l notify.Listed) string { return l.Host }))
		}),
	}
	return newGroupCommand("notify", "send what needs attention to a webhook", add, ls, rm, test)
}

// refreshWebhooks follows a command that may have put an instance on other nodes.
func (a *app) refreshWebhooks(cmd *cobra.Command) {
	dryRun := cmd.Flags().Lookup("dry-run")
	if slices.Contains([]string{"ship", "up", "update", "new"}, cmd.Name()) && a.client != nil && a.openedKey != nil && (dryRun == nil || !dryRun.Changed) {
		notify.Refresh(cmd.Context(), a.client)
	}
}
