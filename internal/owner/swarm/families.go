package swarm

import (
	"context"
	"slices"
	"strings"
	"time"

	ma "github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"

	"github.com/formthefog/formation/internal/protocol/api"
)

// hasPublic reports whether a node has a public address of its own that begins with "/ip4/" or "/ip6/".
func hasPublic(family string, addrs []string) bool {
	return slices.ContainsFunc(addrs, func(text string) bool {
		a, err := ma.NewMultiaddr(text)
		return err == nil && strings.HasPrefix(text, family) && manet.IsPublicAddr(a) && !strings.Contains(text, "/p2p-circuit")
	})
}

// listBridges returns the addresses of a few live nodes that have both families.
func listBridges(nodes []api.Node) (addrs []string) {
	const enough = 3
	found := 0
	for _, n := range nodes {
		if found < enough && n.Live != "dead" && hasPublic("/ip4/", n.Addrs) && hasPublic("/ip6/", n.Addrs) {
			addrs, found = append(addrs, n.Addrs...), found+1
		}
	}
	return addrs
}

// prepareRelay connects to a node with both families before the dial of one that has only IPv6. This machine may lack
// IPv6, and the dial then tries the connected nodes as relays.
func (c *Conn) prepareRelay(ctx context.Context, target []string) error {
	if hasPublic("/ip4/", target) || !hasPublic("/ip6/", target) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	nodes, err := c.API().Nodes(ctx)
	if bridges := listBridges(nodes); len(bridges) > 0 {
		_, err = c.dialAny(ctx, bridges)
	}
	return err
}
