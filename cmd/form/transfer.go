package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
)

var _ store.Fetcher = (*p2p.Node)(nil)

// fetchPack downloads a pack or base into s. It asks the entry node, the nodes that advertise the
// pack, and any other peers that it learns of through them.
func (a *app) fetchPack(ctx context.Context, c *swarm.Conn, s *store.Store, id cid.Cid) error {
	task := a.p.Start("fetching " + phrase.ShortCID(id.String()))
	defer task.Done()
	node, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	s.SetFetcher(node)
	from := []peer.ID{entry}
	holders, err := c.API().Holders(ctx, id.String())
	if err != nil {
		return fmt.Errorf("find the nodes that have %s: %w", id, err)
	}
	for _, k := range holders.Nodes {
		p := peer.ID(k.PeerID())
		if p == entry {
			continue
		}
		if len(from) == maxSources {
			break
		}
		if err := c.Reach(ctx, k); err != nil {
			var u *swarm.UnreachableError
			if !errors.As(err, &u) {
				return err
			}
			continue // this node is down; try the others
		}
		from = append(from, p)
	}
	err = s.Fetch(ctx, id, store.FetchOptions{From: from, Progress: func(p store.Progress) { task.Progress(p.Done, p.Total) }})
	if err != nil {
		return fmt.Errorf("fetch %s: %w", id, err)
	}
	return nil
}

// maxSources is the number of nodes that a fetch asks at once.
const maxSources = 4

// rootTimeout limits the time to fetch one root block from the swarm.
const rootTimeout = 10 * time.Second

// readRoot reads the root block id, which belongs to the pack of or to its base. It tries the local
// store first, then the nodes that have the pack.
func (a *app) readRoot(ctx context.Context, c *swarm.Conn, s *store.Store, id, of cid.Cid) (*store.Root, *store.Base, error) {
	if pack, err := s.Pack(ctx, id); err == nil {
		return pack, nil, nil
	} else if base, err := s.Base(ctx, id); err == nil {
		return nil, base, nil
	} else if !errors.Is(err, store.ErrNotFound) {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, rootTimeout)
	defer cancel()
	node, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return nil, nil, err
	}
	holders, err := c.API().Holders(ctx, of.String())
	if err != nil {
		return nil, nil, err
	}
	from := []peer.ID{entry}
	var mu sync.Mutex
	var g sync.WaitGroup
	dial, hangUp := context.WithTimeout(ctx, rootTimeout/2) // dead nodes must not use up the timeout
	defer hangUp()
	for _, k := range holders.Nodes[:min(len(holders.Nodes), maxSources)] {
		g.Go(func() {
			if c.Reach(dial, k) == nil { // on failure, another node may have the block
				mu.Lock()
				defer mu.Unlock()
				from = append(from, peer.ID(k.PeerID()))
			}
		})
	}
	g.Wait()
	session, err := node.Session(ctx, from)
	if err != nil {
		return nil, nil, err
	}
	block, err := session.GetBlock(ctx, id)
	if err != nil {
		return nil, nil, err
	}
	return store.ReadRoot(id, block.RawData())
}

// readPackRoot is readRoot for a pack's CID in text form. It returns nil for a base.
func (a *app) readPackRoot(ctx context.Context, c *swarm.Conn, s *store.Store, pack string) (*store.Root, error) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, err
	}
	root, _, err := a.readRoot(ctx, c, s, id, id)
	return root, err
}

// findRoot returns a pack's root from s or the swarm, or nil if it is unavailable.
func (a *app) findRoot(ctx context.Context, c *swarm.Conn, s *store.Store, pack string) *store.Root {
	root, err := a.readPackRoot(ctx, c, s, pack)
	if err != nil {
		a.logger().Debug("cannot read a pack's root", "pack", pack, "err", err)
		return nil
	}
	return root
}

// maxPushTries limits the other nodes that are asked to fetch a pack when the entry node refuses
// it.
const maxPushTries = 8

// pushPack makes a node fetch a pack from this process. It asks the entry node. If that node
// refuses the owner's packs, pushPack tries nodes that accept them.
func (a *app) pushPack(ctx context.Context, c *swarm.Conn, id cid.Cid) error {
	refused := a.pushToEntry(ctx, c, id, "pack")
	if api.ExitCode(refused) != api.ExitNotAllowed {
		return refused
	}
	_, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	owner, err := a.ownerKey()
	if err != nil {
		return err
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	others := acceptingNodes(nodes, owner, peerKey(entry))
	if len(others) == 0 {
		return usererr.Errorf(api.ExitNotAllowed, "no node in this network accepts the packs of %s", owner).
			Hint("an operator can change that on a node: %s, then run: %s", acceptMembers, restartFormd)
	}
	a.p.Note("node %s does not accept your packs; trying others that do", a.nodeName(peerKey(entry)))
	var errs []error
	for _, node := range others[:min(len(others), maxPushTries)] {
		peer, err := c.APIOf(ctx, node)
		if err == nil {
			err = a.pushToNode(ctx, c, peer, node, id, "pack")
		}
		if err == nil || ctx.Err() != nil {
			return err
		}
		a.p.Note("node %s: %v", a.nodeName(node), err)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (a *app) pushToEntry(ctx context.Context, c *swarm.Conn, id cid.Cid, kind string) error {
	_, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	peer, err := c.OwnerAPI(ctx)
	if err != nil {
		return err
	}
	return a.pushToNode(ctx, c, peer, peerKey(entry), id, kind)
}

// pushToNode makes one node fetch id, preferably from this process. peer is that node's client, and
// kind is "pack" or "base".
func (a *app) pushToNode(ctx context.Context, c *swarm.Conn, peer *api.Client, node stmt.Key, id cid.Cid, kind string) error {
	task := a.p.Start("sending " + phrase.ShortCID(id.String()))
	defer task.Done()
	self, _, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	var last api.FetchProgress
	err = peer.FetchPack(ctx, id.String(), api.FetchRequest{From: []string{self.ID().String()}}, func(p api.FetchProgress) {
		last = p
		task.Progress(p.Bytes, p.Total)
	})
	task.Done()
	if err != nil {
		return err
	}
	if last.Total <= 0 {
		a.p.Note("peer %s already has the %s", a.nodeName(node), kind)
		return nil
	}
	a.p.Note("peer %s has the %s: %s, of which %s was transferred", a.nodeName(node), kind, phrase.Bytes(uint64(last.Total)), phrase.Bytes(uint64(max(last.Moved, 0))))
	return nil
}

// acceptingNodes lists the nodes that accept an owner's instances, except without. Live nodes that
// are not draining come first.
func acceptingNodes(nodes []api.Node, owner, without stmt.Key) []stmt.Key {
	likely := func(n api.Node) int {
		switch {
		case n.Live == "dead":
			return 2
		case n.Live != "alive" || n.Draining:
			return 1
		}
		return 0
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n api.Node) bool {
		return n.Key == without || !plan.LabelAccepts(n.Labels[plan.AcceptLabel], owner)
	})
	slices.SortStableFunc(nodes, func(x, y api.Node) int { return cmp.Compare(likely(x), likely(y)) })
	var out []stmt.Key
	for _, n := range nodes {
		out = append(out, n.Key)
	}
	return out
}

// The two steps by which an operator makes a node accept members.
const (
	acceptMembers = `set accept = ["members"] in /etc/formd/formd.toml`
	restartFormd  = "sudo systemctl restart formd"
)

// warnNoHost warns if no node would run a new owner's instances. The ticket is valid either way, so
// a failed check is only a warning.
func (a *app) warnNoHost(ctx context.Context, c *swarm.Conn) {
	nodes, err := c.API().Nodes(ctx)
	switch {
	case err != nil:
		a.p.Warn("could not check whether a node accepts the instances of members: %v", err)
	case len(acceptingNodes(nodes, stmt.Key{}, stmt.Key{})) == 0:
		a.p.Warn("no node accepts the instances of members yet, so this owner cannot ship; on a node that should run them, %s, then run: %s",
			acceptMembers, restartFormd)
	}
}

// peerKey returns a peer's key, or the zero key. All peers of a swarm have Ed25519 keys.
func peerKey(p peer.ID) stmt.Key {
	k, err := stmt.KeyOfPeerID(string(p))
	if err != nil {
		return stmt.Key{}
	}
	return k
}
