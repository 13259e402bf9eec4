// Package packaccess keeps each pack from everybody but its owners and the nodes that run it or keep it.
//
// A pack's CID is public, but the CIDs of its layers are only in its root block. So this package decides
// who gets that block, and for whom the node runs the pack. An owner is entitled to a pack if it is the
// pack's author, or has shown a proof. A pack is private unless an entitled owner has published it. Bases are
// never private. See decision 54.
package packaccess

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
)

// ErrPrivate means that an owner is not entitled to a private pack.
var ErrPrivate = errors.New("it is private to another owner")

// Config has the dependencies of the Rules.
type Config struct {
	Path          string // of the file with the marks
	Store         *store.Store
	View          func() *crdt.View
	World         func(*crdt.View) world.World
	RemovedDevice func(owner, key stmt.Key) bool
}

// Rules is safe for concurrent use.
type Rules struct {
	cfg Config

	mu        sync.Mutex
	marks     map[string][]mark // by pack, as in the file
	indexed   *crdt.View
	users     map[string][]*appspec.Spec    // of indexed, by pack
	published map[string][]crdt.Publication // likewise
}

// Open loads the marks that earlier runs have saved.
func Open(c Config) (*Rules, error) {
	g := &Rules{cfg: c}
	if err := jsonfile.ReadIfExists(c.Path, &g.marks); err != nil {
		return nil, fmt.Errorf("%s: %w; repair the file, or delete it: owners may then have to send the packs of earlier releases again", c.Path, err)
	}
	return g, nil
}

// indexView brings the indexes up to date. The caller holds mu.
func (g *Rules) indexView() {
	v := g.cfg.View()
	if v == g.indexed {
		return
	}
	g.indexed, g.users, g.published = v, map[string][]*appspec.Spec{}, map[string][]crdt.Publication{}
	for _, p := range v.Publications() {
		g.published[p.Pack] = append(g.published[p.Pack], p)
	}
	specs := v.Instances()
	for i := range specs {
		for _, used := range slices.Compact([]string{specs[i].Pack, specs[i].Fallback.Pack}) {
			g.users[used] = append(g.users[used], &specs[i])
		}
	}
}

// standing is what a node knows about a pack whose root block it has.
type standing struct {
	view      *crdt.View
	pack      cid.Cid
	name      string
	block     []byte
	author    stmt.Key
	isPrivate bool
	proven    []stmt.Key      // the entitled owners, besides the author
	users     []*appspec.Spec // the instances of entitled owners
}

func (s standing) isEntitled(owner stmt.Key) bool {
	return owner == s.author || slices.Contains(s.proven, owner)
}

// assess returns store.ErrNotFound if c is not a pack of the store.
func (g *Rules) assess(ctx context.Context, c cid.Cid) (s standing, err error) {
	c = packproof.RootOf(c)
	root, err := g.cfg.Store.Pack(ctx, c)
	if err != nil {
		return s, err
	}
	block, err := g.cfg.Store.Blocks().Get(ctx, c)
	if err != nil {
		return s, err
	}
	g.mu.Lock()
	g.indexView()
	s = standing{view: g.indexed, pack: c, name: root.Name, block: block.RawData(), author: stmt.Key(root.Author)}
	users, marks, publications := g.users[c.String()], g.marks[c.String()], g.published[c.String()]
	g.mu.Unlock()
	for _, m := range marks {
		if m.Proof == packproof.Compute(m.Owner, s.block) {
			s.proven = append(s.proven, m.Owner)
		}
	}
	for _, u := range users {
		if slices.Contains(u.PackProofs, packproof.Compute(u.Owner, s.block)) {
			s.proven = append(s.proven, u.Owner)
		}
	}
	s.users = slices.DeleteFunc(slices.Clone(users), func(u *appspec.Spec) bool { return !s.isEntitled(u.Owner) })
	s.isPrivate = !slices.ContainsFunc(publications, func(p crdt.Publication) bool {
		return IsProven(p, s.block) || p.Proof == packproof.ForMembers(p.Owner, s.block)
	})
	return s, nil
}

// IsProven reports whether a publication is for anybody, and its owner is entitled to its pack, which has this root block.
func IsProven(p crdt.Publication, rootBlock []byte) bool {
	return p.Proof == packproof.Compute(p.Owner, rootBlock)
}

// MayBePrivate implements store.Privacy.
func (g *Rules) MayBePrivate(pack cid.Cid) bool {
	s, err := g.assess(context.Background(), pack)
	return err != nil || s.isPrivate
}

// Asker is a peer, as far as its connection proves.
type Asker struct {
	Node   stmt.Key // zero unless it is a member node
	Owner  stmt.Key // for whom it acts; zero if for nobody
	Device stmt.Key // the limited key with which it does so; zero for the owner's own
}

// MayGet reports whether a peer may have a block. Of the blocks in the store, it refuses only the root blocks of private packs.
func (g *Rules) MayGet(ctx context.Context, a Asker, block cid.Cid) bool {
	s, err := g.assess(ctx, block)
	switch {
	case err != nil:
		return g.isOtherBlock(ctx, block)
	case !s.isPrivate:
		return true
	case block.Type() != cid.DagCBOR: // another owner's pack could list the root as a chunk, and so have a host fetch it
		return false
	}
	return g.isHost(s, a.Node) || g.mayRead(s, a)
}

// A node fetches a pack as soon as it has signed its claim, so the claim may arrive after the request.
const (
	claimDelay = 2 * time.Second
	claimPoll  = 10 * time.Millisecond
)

// AwaitRight is MayGet that gives a node's claim time to arrive.
func (g *Rules) AwaitRight(ctx context.Context, a Asker, block cid.Cid) bool {
	ctx, cancel := context.WithTimeout(ctx, claimDelay)
	defer cancel()
	for judged := g.cfg.View(); !g.MayGet(ctx, a, block); judged = g.cfg.View() {
		if _, err := g.cfg.Store.Pack(ctx, block); err != nil || a.Node.IsZero() {
			return false
		}
		for g.cfg.View() == judged {
			if !wakeup.Sleep(ctx, claimPoll) {
				return false
			}
		}
	}
	return true
}

func (g *Rules) isHost(s standing, node stmt.Key) bool {
	if node.IsZero() || len(s.users) == 0 {
		return false
	}
	w := g.cfg.World(s.view)
	return slices.ContainsFunc(s.users, func(u *appspec.Spec) bool { return w.NeedsRelease(u, node) })
}

// mayRead reports whether a session is that of an entitled owner, with a key that may read the pack.
func (g *Rules) mayRead(s standing, a Asker) bool {
	switch {
	case a.Owner.IsZero() || !s.isEntitled(a.Owner):
		return false
	case a.Device.IsZero():
		return !g.hasBuiltAsRemovedKey(s, a.Owner)
	}
	d, listed := s.view.Device(a.Owner, a.Device)
	return listed && (d.MayReadAll() || a.Device == s.author || slices.ContainsFunc(s.view.InstancesOf(a.Owner), func(u appspec.Spec) bool {
		isRelease := u.Pack == s.pack.String() || u.Fallback.Pack == s.pack.String() || u.Name == s.name
		return isRelease && (d.MayRead(u.Name) || slices.Contains(u.Delegates, a.Device))
	}))
}

// hasBuiltAsRemovedKey reports whether a key's only right to a pack is that it has built it for an owner who has removed it since.
func (g *Rules) hasBuiltAsRemovedKey(s standing, key stmt.Key) bool {
	return !slices.Contains(s.proven, key) && slices.ContainsFunc(s.proven, func(owner stmt.Key) bool { return g.cfg.RemovedDevice(owner, key) })
}

// isOtherBlock reports whether the store has a block, and not as a pack. The order of the two questions matters for a
// pack that is just arriving.
func (g *Rules) isOtherBlock(ctx context.Context, block cid.Cid) bool {
	has, _ := g.cfg.Store.Blocks().Has(ctx, block) // false after an error
	_, err := g.cfg.Store.Pack(ctx, packproof.RootOf(block))
	return has && errors.Is(err, store.ErrNotFound)
}

// CheckUse returns ErrPrivate unless the node may run a pack of its store for an owner, or give it to
// that owner in a backup.
func (g *Rules) CheckUse(ctx context.Context, owner stmt.Key, pack cid.Cid) error {
	s, err := g.assess(ctx, pack)
	if err == nil && s.isPrivate && !s.isEntitled(owner) {
		return ErrPrivate
	}
	return err
}
