package swarm

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
)

// A machine remembers the nodes that it has seen, so that it depends on none of those that its ticket names.

// Limits of what a machine remembers of one network.
const (
	maxNodes = 8
	maxAddrs = 32
	// learnTimeout is the longest time for which a slow answer delays the end of a command.
	learnTimeout = 3 * time.Second
)

// knownFile returns the file with the remembered addresses of the route's network, or "".
func (r Route) knownFile() string {
	switch {
	case r.KnownDir == "" || r.IsExact && r.Ticket == nil:
		return ""
	case r.Ticket != nil:
		return filepath.Join(r.KnownDir, r.Ticket.Network().String()+".json")
	}
	sum := sha256.Sum256(fmt.Append(nil, r.Socket, r.Peers))
	return filepath.Join(r.KnownDir, hex.EncodeToString(sum[:16])+".json")
}

func (r Route) loadKnown(log *slog.Logger) (addrs []string) {
	if file := r.knownFile(); file != "" {
		if err := jsonfile.ReadIfExists(file, &addrs); err != nil && log != nil {
			log.Debug("cannot read the remembered addresses of nodes", "err", err)
		}
	}
	return addrs
}

// rememberNodes updates the route's file in the background, while the caller goes on.
func (c *Conn) rememberNodes(ctx context.Context, r Route, known []string) {
	file := r.knownFile()
	if file == "" {
		return
	}
	c.learning.Go(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), learnTimeout)
		defer cancel()
		if id, err := c.Network(ctx); err != nil || r.Ticket != nil && id != r.Ticket.Network() {
			return // a socket may lead into another network than the ticket
		}
		addrs, err := ListEntries(ctx, c.API(), r.Owner, r.Peers)
		if err == nil && len(addrs) > 0 && !slices.Equal(addrs, known) {
			if err = os.MkdirAll(r.KnownDir, 0o700); err == nil {
				err = jsonfile.Write(file, addrs)
			}
		}
		if err != nil {
			c.cfg.Logger.Debug("cannot remember the addresses of the nodes", "err", err)
		}
	})
}

// ListEntries asks a node for the addresses that an owner's machine should remember, the best first. In a public or
// open network, they include no stranger's node except the configured ones.
func ListEntries(ctx context.Context, node *api.Client, owner stmt.Key, configured []string) ([]string, error) {
	self, err := node.Node(ctx)
	if err != nil {
		return nil, err
	}
	nodes, err := node.EntryNodes(ctx, owner)
	if err != nil {
		return nil, err
	}
	return chooseAddrs(self.Network, nodes, owner, configured), nil
}

// ChooseEntries returns those of some nodes that an owner's machine connects to; see [ListEntries].
func ChooseEntries(network api.Network, nodes []api.Node, owner stmt.Key, configured []string) []api.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool { return (network.Public || network.Open) && !isOwn(n, owner, configured) })
}

func isOwn(n api.Node, owner stmt.Key, configured []string) bool {
	return n.Self || n.Operator == owner || slices.ContainsFunc(configured, func(a string) bool { return peerOf(a) == n.Key.String() })
}

func chooseAddrs(network api.Network, nodes []api.Node, owner stmt.Key, configured []string) (addrs []string) {
	rank := func(n api.Node) int {
		switch {
		case n.Live == "dead":
			return 2
		case isOwn(n, owner, configured):
			return 0
		}
		return 1
	}
	nodes = ChooseEntries(network, nodes, owner, configured)
	slices.SortFunc(nodes, func(a, b api.Node) int { return cmp.Or(rank(a)-rank(b), a.Key.Compare(b.Key)) })
	nodes = nodes[:min(len(nodes), maxNodes)]
	for turn := range maxAddrs { // in turns, so that no node's addresses crowd out another's
		for _, n := range nodes {
			if all := loopbackLast(n.Addrs); turn < len(all) && len(addrs) < maxAddrs {
				addrs = append(addrs, all[turn])
			}
		}
	}
	return addrs
}

func loopbackLast(addrs []string) []string {
	var far, near []string
	for _, a := range addrs {
		if strings.HasPrefix(a, "/ip4/127.") || strings.HasPrefix(a, "/ip6/::1/") {
			near = append(near, a)
		} else {
			far = append(far, a)
		}
	}
	return append(far, near...)
}
