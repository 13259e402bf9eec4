package client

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

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/swarm"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/store"
)

var _ store.Fetcher = (*p2p.Node)(nil)

// FetchPack downloads a pack or base into s. It asks the entry node, the nodes that advertise the
// pack, and any other peers that it learns of through them.
func (c *Client) FetchPack(ctx context.Context, s *store.Store, id cid.Cid) error {
	task := progress.Start(ctx, KindFetch, "fetching "+phrase.ShortCID(id.String()))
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
	if errors.Is(err, store.ErrNoPeer) && len(holders.Nodes) > 0 {
		c.cfg.Logger.Debug("no node gives the pack", "err", err)
		return usererr.Errorf(ExitCode(err), "fetch %s: %w", id, store.ErrNoPeer).Hint("if the pack's instance names its hosts, only they and its owner can fetch it").
			Hint("to see the answer of each node, add --debug")
	}
	return err
}

// maxSources is the number of nodes that a fetch asks at once.
const maxSources = 4

// rootTimeout limits the time to fetch one root block from the swarm.
const rootTimeout = 10 * time.Second

// readRoot reads the root block id, which belongs to the pack of or to its base. It tries the local
// store first, then the nodes that have the pack.
func (c *Client) readRoot(ctx context.Context, s *store.Store, id, of cid.Cid) (*store.Root, *store.Base, error) {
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

// ReadPackRoot is readRoot for a pack's CID in text form. It returns nil for a base.
func (c *Client) ReadPackRoot(ctx context.Context, s *store.Store, pack string) (*store.Root, error) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, err
	}
	root, _, err := c.readRoot(ctx, s, id, id)
	return root, err
}

// findRoot returns a pack's root from s or the swarm, or nil if it is unavailable.
func (c *Client) findRoot(ctx context.Context, s *store.Store, pack string) *store.Root {
	root, err := c.ReadPackRoot(ctx, s, pack)
	if err != nil {
		c.cfg.Logger.Debug("cannot read a pack's root", "pack", pack, "err", err)
		return nil
	}
	return root
}

// maxPushTries limits the other nodes that are asked to fetch a pack when the entry node refuses
// it.
const maxPushTries = 8

// PushPack makes a node fetch a pack from this process. It asks the entry node. If that node
// refuses the owner's packs, PushPack tries nodes that accept them.
func (c *Client) PushPack(ctx context.Context, id cid.Cid) error {
	refused := c.PushToEntry(ctx, id, "pack")
	if api.ExitCode(refused) != api.ExitNotAllowed {
		return refused
	}
	_, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	owner, err := c.Owner()
	if err != nil {
		return err
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	others := acceptingNodes(nodes, crdt.Spec{Owner: owner}, peerKey(entry))
	if len(others) == 0 && slices.ContainsFunc(nodes, func(n api.Node) bool { return plan.LabelAccepts(n.Labels[plan.AcceptLabel], owner) }) {
		return refused // it has the operator's reason
	} else if len(others) == 0 {
		return usererr.Errorf(api.ExitNotAllowed, "no node in this network accepts the packs of %s", owner).
			Hint("an operator can change that on a node: %s, then run: %s", acceptMembers, restartFormd)
	}
	progress.Note(ctx, KindSend, "node %s does not accept your packs; trying others that do", c.NodeName(ctx, peerKey(entry)))
	return c.pushToFirst(ctx, others, id, "")
}

// pushToFirst tries nodes in turn until one has the pack. proof is api.FetchRequest.Proof.
func (c *Client) pushToFirst(ctx context.Context, nodes []stmt.Key, id cid.Cid, proof string) error {
	var errs []error
	for _, node := range nodes[:min(len(nodes), maxPushTries)] {
		peer, err := c.APIOf(ctx, node)
		if err == nil {
			err = c.pushToNode(ctx, peer, node, id, "pack", proof)
		}
		if err == nil || ctx.Err() != nil {
			return err
		}
		progress.Note(ctx, KindSend, "node %s: %v", c.NodeName(ctx, node), err)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// PushToEntry makes the entry node fetch id from this process. kind is "pack" or "base".
func (c *Client) PushToEntry(ctx context.Context, id cid.Cid, kind string) error {
	_, entry, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	peer, err := c.OwnerAPI(ctx)
	if err != nil {
		return err
	}
	c.offer(id, nil)
	return c.pushToNode(ctx, peer, peerKey(entry), id, kind, "")
}

// pushToNode makes one node fetch id, preferably from this process. peer is that node's client, and
// kind is "pack" or "base".
func (c *Client) pushToNode(ctx context.Context, peer *api.Client, node stmt.Key, id cid.Cid, kind, proof string) error {
	task := progress.Start(ctx, KindSend, "sending "+phrase.ShortCID(id.String()))
	defer task.Done()
	self, _, err := c.EntryPeer(ctx)
	if err != nil {
		return err
	}
	var last api.FetchProgress
	err = peer.FetchPack(ctx, id.String(), api.FetchRequest{From: []string{self.ID().String()}, Proof: proof}, func(p api.FetchProgress) {
		last = p
		task.Progress(p.Bytes, p.Total)
	})
	task.Done()
	if err != nil {
		return err
	}
	c.packSentAt.Store(id.String(), time.Now())
	if last.Total <= 0 {
		progress.Note(ctx, KindSend, "peer %s already has the %s", c.NodeName(ctx, node), kind)
		return nil
	}
	progress.Note(ctx, KindSend, "peer %s has the %s: %s, of which %s was transferred", c.NodeName(ctx, node), kind, phrase.Bytes(uint64(last.Total)), phrase.Bytes(uint64(max(last.Moved, 0))))
	return nil
}

// acceptingNodes lists the nodes that accept an instance, except without. Live nodes that are not
// draining come first.
func acceptingNodes(nodes []api.Node, s crdt.Spec, without stmt.Key) []stmt.Key {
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
		return n.Key == without || !plan.Welcomes(n.Labels, &s)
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

// WarnNoHost warns if no node would run a new owner's instances. The ticket is valid either way, so
// a failed check is only a warning.
func (c *Client) WarnNoHost(ctx context.Context) {
	nodes, err := c.API().Nodes(ctx)
	switch {
	case err != nil:
		progress.Warn(ctx, KindSend, "could not check whether a node accepts the instances of members: %v", err)
	case len(acceptingNodes(nodes, crdt.Spec{}, stmt.Key{})) == 0:
		progress.Warn(ctx, KindSend, "no node accepts the instances of members yet, so this owner cannot ship; on a node that should run them, %s, then run: %s",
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

// EnsurePack returns a pack's root, after fetching whatever s lacks of the pack.
func (c *Client) EnsurePack(ctx context.Context, s *store.Store, id cid.Cid) (*store.Root, error) {
	if ok, err := s.Complete(ctx, id); err != nil && !errors.Is(err, store.ErrNotFound) {
		return nil, err
	} else if !ok {
		if err := c.FetchPack(ctx, s, id); err != nil {
			return nil, err
		}
	}
	root, err := s.Pack(ctx, id)
	if err != nil {
		return nil, fmt.Errorf("pack %s: %w", id, err)
	}
	return root, nil
}
