package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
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
			return a.p.PrintResult(lists.OrEmpty(peers), func(w io.Writer) {
				var rows [][]string
				for _, p := range peers {
					path := "relayed"
					if p.Direct {
						path = "direct"
					}
					rtt := ""
					if p.Latency > 0 {
						rtt = fmt.Sprintf("%.1f ms", p.Latency*1000)
					}
					rows = append(rows, []string{a.peerName(p), p.Role, path, p.Transport, rtt, strings.Join(p.Addrs[:min(len(p.Addrs), 1)], " ")})
				}
				cli.Table(w, []string{"PEER", "ROLE", "PATH", "TRANSPORT", "RTT", "ADDRESS"}, rows)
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
