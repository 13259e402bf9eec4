package swarm

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
)

// replyTimeout limits how long a replica's host may take to reach its guest.
const replyTimeout = 30 * time.Second

// Proxy connects to a guest's TCP port through its node. The connection supports CloseWrite.
func (c *Conn) Proxy(ctx context.Context, node stmt.Key, r api.ProxyRequest) (net.Conn, error) {
	return c.openGuestStream(ctx, node, api.ProtoProxy, r)
}

// Exec opens the framed standard streams of a command in a guest.
func (c *Conn) Exec(ctx context.Context, node stmt.Key, r api.ExecRequest) (net.Conn, error) {
	return c.openGuestStream(ctx, node, api.ProtoExec, r)
}

// OwnerStream opens a stream of raw bytes to a confidential guest; see package ownerstream.
func (c *Conn) OwnerStream(ctx context.Context, node stmt.Key, r api.OwnerRequest) (net.Conn, error) {
	return c.openGuestStream(ctx, node, api.ProtoOwner, r)
}

// Volumes opens a stream that transfers a checkpoint's disk from or to the replica's node.
func (c *Conn) Volumes(ctx context.Context, node stmt.Key, r api.VolumesRequest) (net.Conn, error) {
	return c.openGuestStream(ctx, node, api.ProtoVolumes, r)
}

// BackupFolder opens a stream to the caller's backups in a folder of a node.
func (c *Conn) BackupFolder(ctx context.Context, node stmt.Key, r api.BackupFolderRequest) (net.Conn, error) {
	return c.openGuestStream(ctx, node, api.ProtoBackups, r)
}

// APIOf returns a client for one node, authenticated as the owner.
func (c *Conn) APIOf(ctx context.Context, node stmt.Key) (*api.Client, error) {
	p, err := c.connectNode(ctx, node)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.apiClient(p), nil
}

// Reach connects to a node of the swarm.
func (c *Conn) Reach(ctx context.Context, node stmt.Key) error {
	_, err := c.connectNode(ctx, node)
	return err
}

func (c *Conn) openGuestStream(ctx context.Context, node stmt.Key, proto string, request any) (_ net.Conn, err error) {
	p, err := c.connectNode(ctx, node)
	if err != nil {
		return nil, err
	}
	conn, err := c.node.Open(ctx, p, proto)
	if err != nil {
		return nil, &UnreachableError{Err: fmt.Errorf("open a stream to node %s: %w", node, err)}
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, conn.Close())
		}
	}()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := conn.SetDeadline(time.Now().Add(replyTimeout)); err != nil {
		return nil, fmt.Errorf("set deadline: %w", err)
	}
	var reply api.StreamReply
	if err := api.WriteHeader(conn, request); err != nil {
		return nil, streamErr(ctx, node, err)
	}
	if err := api.ReadHeader(conn, &reply); err != nil {
		return nil, streamErr(ctx, node, err)
	}
	if err := reply.Err(); err != nil {
		return nil, err
	}
	if !stop() {
		return nil, ctx.Err()
	}
	return conn, conn.SetDeadline(time.Time{})
}

func streamErr(ctx context.Context, node stmt.Key, err error) error {
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.As(err, new(*api.Problem)):
		return err
	}
	return &UnreachableError{Err: fmt.Errorf("node %s: %w", node, err)}
}

// connectNode connects to a node of the swarm, and looks up its addresses if needed.
func (c *Conn) connectNode(ctx context.Context, node stmt.Key) (peer.ID, error) {
	n, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return "", err
	}
	want := peer.ID(node.PeerID())
	if entry == want || slices.ContainsFunc(n.PeerInfo(), func(i p2p.PeerInfo) bool { return i.ID == want }) {
		return want, nil
	}
	addrs, err := c.addrsOf(ctx, node)
	if err != nil {
		return "", err
	}
	relayErr := c.prepareRelay(ctx, addrs)
	ctx, cancel := context.WithTimeout(ctx, c.dialLimit(node))
	defer cancel()
	if _, err := c.dialAny(ctx, addrs); err != nil {
		c.forgetAddrs(node)
		if relayErr != nil {
			err = fmt.Errorf("%w; it has only IPv6, and no node with both families answers: %v", err, relayErr)
		}
		return "", fmt.Errorf("node %s: %w", node, err)
	}
	return want, nil
}

// forgetAddrs makes the next connection to a node look up its addresses again.
func (c *Conn) forgetAddrs(node stmt.Key) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.addrs, node)
}

// dialLimit is short for a node that the swarm takes for dead, because many steps of a command may ask it. It still
// gets a try: this machine may reach both sides of a partition.
func (c *Conn) dialLimit(node stmt.Key) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isDead[node] {
		return 2 * time.Second
	}
	return dialTimeout
}

func (c *Conn) addrsOf(ctx context.Context, node stmt.Key) ([]string, error) {
	c.mu.Lock()
	known := c.addrs[node]
	c.mu.Unlock()
	if len(known) > 0 {
		return known, nil
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.addrs, c.isDead = make(map[stmt.Key][]string, len(nodes)), map[stmt.Key]bool{}
	for _, n := range nodes {
		c.addrs[n.Key], c.isDead[n.Key] = n.Addrs, n.Live == "dead"
	}
	// A node behind NAT may not know the address at which this machine reaches it.
	known = slices.DeleteFunc(slices.Clone(c.cfg.Peers), func(addr string) bool {
		return !strings.HasSuffix(addr, "/p2p/"+node.String()) || slices.Contains(c.addrs[node], addr)
	})
	if c.addrs[node] = append(known, c.addrs[node]...); len(c.addrs[node]) == 0 {
		return nil, api.Problemf(api.ExitUnreachable, "the swarm knows no address of node %s", node)
	}
	return c.addrs[node], nil
}
