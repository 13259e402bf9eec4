package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/internal/owner/app/sites"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/lists"
)

func newURLsCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "urls INSTANCE", Short: "print the public URLs of an instance",
		Long: `Prints the URLs of the ports that an instance EXPOSEs as public, one per line: https, http,
tcp or udp. The URLs come from the swarm's ingress nodes. --json also lists those nodes, and
the addresses that the DNS names must point to.`,
		Args: argsBetween(1, 1, "one INSTANCE"),
		RunE: a.onInstance(func(_ context.Context, _ *client.Client, i api.Instance, _ []string) error {
			if len(i.Public) == 0 {
				a.p.Note("%s", sites.ExplainNoURLs(i))
			}
			for _, u := range i.Public {
				if u.IsUnreachable() {
					a.p.Warn("no ingress of %s answers\nhint: %s", u.URL, status.IngressRemedy)
				}
			}
			return answerEach(a, i.Public, func(u api.PublicURL) string { return u.URL })
		}),
	}
}

// publicPairs lists an instance's URLs with the nodes that serve them.
func (a *app) publicPairs(i api.Instance) (out [][2]string) {
	for _, u := range i.Public {
		out = append(out, [2]string{"public", u.URL + " by " + lists.Join(u.Nodes, " ", a.nodeName)})
	}
	return out
}

func (a *app) notePublicURLs(ctx context.Context, c *client.Client, inst string) {
	i, err := c.API().Instance(ctx, inst)
	if err == nil {
		err = sites.Announce(ctx, c, i)
	}
	if err != nil {
		a.p.Warn("could not read the public URLs: %v", err)
	}
}
