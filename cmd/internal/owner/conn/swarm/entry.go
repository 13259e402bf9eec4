package swarm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/p2p"
)

// headStart is how long an attempt to reach a node runs alone before the next address is tried as well.
const headStart = 500 * time.Millisecond

// errLastResort marks a node that answers, but would fail every change.
var errLastResort = errors.New("it cannot write to its disk, or is too old")

// dialPeers chooses the entry: the first peer that answers, can write and is new enough, or else one that only answers.
func (c *Conn) dialPeers(ctx context.Context) error {
	attempts, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		addr string
		peer peer.ID
		err  error
	}
	addrs := takeTurns(lists.Unique(c.cfg.Peers))
	hasChoice := slices.ContainsFunc(addrs, func(a string) bool { return peerOf(a) != peerOf(addrs[0]) })
	results, tried := make(chan result), &UnreachableError{}
	var final, removed error
	var entry peer.ID
	for running := 0; running > 0 || len(addrs) > 0 && attempts.Err() == nil; {
		var next <-chan time.Time
		if len(addrs) > 0 && attempts.Err() == nil {
			go func(addr string) {
				p, err := c.dialPeer(attempts, addr, hasChoice)
				results <- result{addr, p, err}
			}(addrs[0])
			running, addrs, next = running+1, addrs[1:], time.After(headStart)
		}
		select {
		case <-next:
		case r := <-results:
			switch running--; {
			case attempts.Err() != nil:
			case r.err == nil:
				entry = r.peer
				cancel()
			case errors.Is(r.err, errLastResort):
				entry = r.peer
			case errors.Is(r.err, p2p.ErrRefused) && codes.Of(r.err) == codes.NodeNotMember: // a client is no node, so the peer means itself
				removed = r.err
			case isFinalError(r.err):
				final = r.err
				cancel()
			default:
				tried.Peers, tried.Err = append(tried.Peers, r.addr), errors.Join(tried.Err, r.err)
			}
		}
	}
	if entry != "" {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.entry = entry
		return nil
	}
	for _, err := range []error{ctx.Err(), final, removed} {
		if err != nil {
			return err
		}
	}
	return tried
}

// peerOf returns the peer ID at the end of a multiaddr.
func peerOf(addr string) string { return addr[strings.LastIndex(addr, "/")+1:] }

// takeTurns puts the first address of each node first, then the second ones, and so on.
func takeTurns(addrs []string) []string {
	count, turn := map[string]int{}, map[string]int{}
	for _, a := range addrs {
		turn[a] = count[peerOf(a)]
		count[peerOf(a)]++
	}
	return slices.SortedStableFunc(slices.Values(addrs), func(a, b string) int { return turn[a] - turn[b] })
}

// isFinalError reports whether every other peer would fail with err too.
func isFinalError(err error) bool {
	return errors.Is(err, p2p.ErrRefused) || errors.As(err, new(*KeyError)) || errors.Is(err, ErrNetwork)
}

// dialPeer connects to one address. With hasChoice, it returns errLastResort beside the ID of such a peer.
func (c *Conn) dialPeer(ctx context.Context, addr string, hasChoice bool) (peer.ID, error) {
	id, err := c.discoverNetwork(ctx, addr)
	if err == nil {
		err = c.startNode(ctx, id) // without a timeout, because it may ask for the key's password
	}
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	p, err := c.connect(ctx, addr)
	if err != nil || !hasChoice {
		return p, err
	}
	c.mu.Lock()
	node := c.apiClient(p)
	c.mu.Unlock()
	health, err := node.Health(ctx)
	if err != nil {
		return p, err
	}
	self, err := node.Node(ctx)
	if health.Unwritable || err == nil && self.Node.Protocol() < nodelabel.ProtocolFloor {
		return p, errLastResort
	}
	return p, err
}

// connect reports a node that hangs during the admission as silent. A refusal would end the search, and blame the key.
func (c *Conn) connect(ctx context.Context, addr string) (peer.ID, error) {
	p, err := c.node.Connect(ctx, addr)
	if refused, ok := errors.AsType[*p2p.RefusedError](err); ok && refused.Code == codes.NodeSilent {
		return p, errors.New("it accepts connections, and then hangs")
	}
	return p, err
}

func (c *Conn) discoverNetwork(ctx context.Context, addr string) (id stmt.NetworkID, err error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	name, _, err := p2p.DiscoverOver(ctx, c.cfg.TCP, addr)
	switch t := c.cfg.Ticket; {
	case err != nil:
		return id, err
	case t == nil:
		return parseNetwork(name)
	case name != protocolName(t.Network()):
		return id, fmt.Errorf("%w: %s is in network %s, the ticket is for %s (%q)", ErrNetwork, addr, name, t.Network().Short(), t.Name)
	}
	return c.cfg.Ticket.Network(), nil
}

// ReplaceSilentEntry connects to another peer if the entry peer no longer answers, and reports whether it has. That peer
// may know less.
func (c *Conn) ReplaceSilentEntry(ctx context.Context) bool {
	asking, cancel := context.WithTimeout(ctx, localTimeout)
	defer cancel()
	if _, err := c.API().Health(asking); err == nil || c.local != nil {
		return false
	}
	silent := c.API()
	return c.dialPeers(ctx) == nil && c.API() != silent
}
