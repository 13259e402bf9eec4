package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
)

func newNetPeersCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "peers", Short: "list the node's connections to its peers", Args: noArgs(),
		RunE: a.onSwarm(func(ctx context.Context, c *client.Client, _ []string) error {
			peers, err := c.API().Peers(ctx)
			if err != nil {
				return err
			}
			return answerTable(a, lists.OrEmpty(peers), []string{"PEER", "ROLE", "PATH", "TRANSPORT", "RTT", "ADDRESS"}, func(p api.Peer) []string {
				path := "relayed"
				if p.Direct {
					path = "direct"
				}
				rtt := textIf(p.Latency > 0, fmt.Sprintf("%.1f ms", p.Latency*1000))
				return []string{a.peerName(p), p.Role, path, p.Transport, rtt, strings.Join(p.Addrs[:min(len(p.Addrs), 1)], " ")}
			})
		}),
	}
}

func (a *app) peerName(p api.Peer) string {
	k, err := stmt.ParseKey(p.ID)
	if err != nil {
		return p.ID
	}
	return a.nodeName(k)
}
