package swarm

import (
	"context"
	"time"

	ma "github.com/multiformats/go-multiaddr"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/p2p"
)

// parseFamilies skips the addresses that it cannot read.
func parseFamilies(texts []string) p2p.Families {
	var addrs []ma.Multiaddr
	for _, text := range texts {
		if a, err := ma.NewMultiaddr(text); err == nil {
			addrs = append(addrs, a)
		}
	}
	return p2p.PublicFamilies(addrs)
}

// listBridges returns the addresses of a few live nodes that have both families.
func listBridges(nodes []api.Node) (addrs []string) {
	const enough = 3
	found := 0
	for _, n := range nodes {
		if found < enough && n.Live != "dead" && parseFamilies(n.Addrs) == (p2p.Families{IPv4: true, IPv6: true}) {
			addrs, found = append(addrs, n.Addrs...), found+1
		}
	}
	return addrs
}

// prepareRelay connects to a node with both families before the dial of one that has only IPv6. This machine may lack
// IPv6, and the dial then tries the connected nodes as relays.
func (c *Conn) prepareRelay(ctx context.Context, target []string) error {
	if parseFamilies(target) != (p2p.Families{IPv6: true}) {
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
