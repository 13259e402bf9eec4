// Package published decides which packs a node gives to anybody, and serves them as an IPFS trustless
// gateway.
//
// Guarantees: the gateway serves only blocks of a complete pack, or of its base or packages, that an
// entitled owner has published, and only if the node accepts that owner's packs. It fetches nothing.
// A withdrawal counts from the next block on, once the node's state has it. Connections, time and memory
// are limited.
//
// Not guaranteed: a limit on bandwidth, or that anybody forgets what was served. See decision 62.
package published

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	ipld "github.com/ipfs/go-ipld-format"

	"github.com/formthefog/formation/cmd/internal/node/replicas/packaccess"
	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// Config has the dependencies of a Catalogue. All are required.
type Config struct {
	Store   *store.Store
	View    func() *crdt.View
	Accepts func(owner stmt.Key) bool
	// IsLimited reports whether the node keeps only some of an owner's packs. Together, such owners
	// get a quarter of Offer, which is in bytes, and each of them an eighth.
	IsLimited func(owner stmt.Key) bool
	Offer     func() uint64
	Logger    *slog.Logger
}

// Pack is a pack that the node serves.
type Pack struct {
	*store.Share
	Kept bool // even if no instance uses it
}

// List is what the node serves at one time. It never changes.
type List struct {
	Packs      map[cid.Cid]Pack
	packages   map[cid.Cid]*store.Share // by their IPFS root; all are kept
	blocks     *store.Subset
	forMembers []cid.Cid // kept, and not served
}

// PackageRoots returns, sorted, the IPFS roots under which the node serves a pack with its packages.
// Each publisher of the pack can have its own.
func (l *List) PackageRoots(pack cid.Cid) (out []string) {
	for root, share := range l.packages {
		if share.Pack == pack {
			out = append(out, root.String())
		}
	}
	slices.Sort(out)
	return out
}

// Kept returns the packs, and the IPFS roots of packages, that garbage collection must keep.
func (l *List) Kept() (out []cid.Cid) {
	for c, p := range l.Packs {
		if p.Kept {
			out = append(out, c)
		}
	}
	return slices.AppendSeq(append(out, l.forMembers...), maps.Keys(l.packages))
}

// maxAge is how long a change outside the view can go unnoticed, such as an operator's refusal.
const maxAge = time.Second

// Catalogue works only when it is asked, so an idle gateway costs nothing. It is safe for concurrent use.
type Catalogue struct {
	cfg Config

	mu       sync.Mutex
	list     *List
	view     *crdt.View // of list; nil after Invalidate
	madeAt   time.Time
	refused  map[cid.Cid]bool         // complete packs that cannot be shared
	packages map[cid.Cid]*store.Share // by IPFS root, also those that do not fit; nil if they cannot be shared
}

// NewCatalogue returns a Catalogue.
func NewCatalogue(cfg Config) *Catalogue {
	return &Catalogue{cfg: cfg, list: &List{blocks: cfg.Store.NewSubset(nil)}}
}

// Invalidate makes the next call of Current see a change of the store.
func (c *Catalogue) Invalidate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.view = nil
}

// Current returns what the node serves now.
func (c *Catalogue) Current(ctx context.Context) *List {
	c.mu.Lock()
	defer c.mu.Unlock()
	if v := c.cfg.View(); v != c.view || time.Since(c.madeAt) > maxAge {
		c.list = c.makeList(context.WithoutCancel(ctx), v) // other callers use the result too
		c.view, c.madeAt = v, time.Now()
	}
	return c.list
}

func (c *Catalogue) makeList(ctx context.Context, v *crdt.View) *List {
	packs, refused := map[cid.Cid]Pack{}, map[cid.Cid]bool{}
	room := space{offer: c.cfg.Offer(), counted: map[cid.Cid]bool{}, byOwner: map[stmt.Key]uint64{}}
	for _, p := range v.Publications() {
		id, err := cid.Decode(p.Pack)
		if err != nil || id.Type() != cid.DagCBOR || packs[id].Kept || !c.cfg.Accepts(p.Owner) || packproof.IsForMembers(p.Proof) {
			continue
		}
		if c.refused[id] || refused[id] {
			refused[id] = true
			continue
		}
		share, err := c.findShare(ctx, id, p)
		if err != nil {
			refused[id] = errors.Is(err, store.ErrCorrupt)
			c.cfg.Logger.Warn("cannot serve a published pack", "pack", id, "owner", p.Owner, "err", err)
		}
		if share != nil {
			packs[id] = Pack{share, !c.cfg.IsLimited(p.Owner) || room.take(p.Owner, share)}
		}
	}
	c.refused = refused
	packages := c.listPackages(ctx, v, packs, &room)
	forMembers := c.listForMembers(ctx, v, &room)
	if maps.Equal(packs, c.list.Packs) && maps.Equal(packages, c.list.packages) && slices.Equal(forMembers, c.list.forMembers) {
		return c.list
	}
	shares := slices.Collect(maps.Values(packages))
	for _, p := range packs {
		shares = append(shares, p.Share)
	}
	return &List{packs, packages, c.cfg.Store.NewSubset(shares), forMembers}
}

// listForMembers returns the packs that are published for members, as far as they fit in the room that is left.
func (c *Catalogue) listForMembers(ctx context.Context, v *crdt.View, room *space) (kept []cid.Cid) {
	for _, p := range v.Publications() {
		id, err := cid.Decode(p.Pack)
		if err != nil || !packproof.IsForMembers(p.Proof) || !c.cfg.Accepts(p.Owner) {
			continue
		}
		if block, err := c.cfg.Store.Blocks().Get(ctx, id); err != nil || p.Proof != packproof.ForMembers(p.Owner, block.RawData()) {
			continue
		}
		if c.cfg.IsLimited(p.Owner) {
			if share, err := c.cfg.Store.Share(id); err != nil || !room.take(p.Owner, share) {
				continue
			}
		}
		kept = append(kept, id)
	}
	return kept
}

// listPackages returns the published packages of packs, as far as they fit in the room that packs left.
func (c *Catalogue) listPackages(ctx context.Context, v *crdt.View, packs map[cid.Cid]Pack, room *space) map[cid.Cid]*store.Share {
	served, known := map[cid.Cid]*store.Share{}, map[cid.Cid]*store.Share{}
	for _, p := range v.Publications() {
		id, notPack := cid.Decode(p.Pack)
		root, notRoot := cid.Decode(p.Packages)
		if notPack != nil || notRoot != nil || !packs[id].Kept || served[root] != nil || !c.cfg.Accepts(p.Owner) {
			continue
		}
		share, err := c.findPackages(ctx, id, root, p)
		if err != nil {
			c.cfg.Logger.Warn("cannot serve published packages", "pack", id, "owner", p.Owner, "err", err)
		}
		if share != nil || errors.Is(err, store.ErrCorrupt) {
			known[root] = share
		} else if cached, ok := c.packages[root]; ok && cached == nil {
			known[root] = nil
		}
		if share != nil && (!c.cfg.IsLimited(p.Owner) || room.take(p.Owner, share)) {
			served[root] = share
		}
	}
	c.packages = known
	return served
}

// findPackages returns nil if the store lacks the packages, if root is not an IPFS root of the pack, or
// if the publication's proof is wrong.
func (c *Catalogue) findPackages(ctx context.Context, pack, root cid.Cid, p crdt.Publication) (*store.Share, error) {
	block, err := c.cfg.Store.Blocks().Get(ctx, pack)
	if err != nil || !packaccess.IsProven(p, block.RawData()) {
		return nil, err
	}
	if has, err := c.cfg.Store.Blocks().Has(ctx, root); !has {
		return nil, err
	}
	if block, err = c.cfg.Store.Blocks().Get(ctx, root); err != nil {
		return nil, err
	}
	if linked, err := store.ReadIPFSRoot(root, block.RawData()); err != nil || linked != pack {
		return nil, nil
	}
	if known, ok := c.packages[root]; ok {
		return known, nil
	}
	share, err := c.cfg.Store.SharePackages(root)
	if errors.Is(err, store.ErrNotFound) || errors.Is(err, store.ErrIncomplete) {
		return nil, nil
	}
	return share, err
}

// findShare returns nil if the store lacks some of the pack, or if the publication's proof is wrong.
func (c *Catalogue) findShare(ctx context.Context, id cid.Cid, p crdt.Publication) (*store.Share, error) {
	block, err := c.cfg.Store.Blocks().Get(ctx, id)
	if ipld.IsNotFound(err) || err == nil && !packaccess.IsProven(p, block.RawData()) {
		return nil, nil
	}
	if known, ok := c.list.Packs[id]; ok || err != nil {
		return known.Share, err
	}
	share, err := c.cfg.Store.Share(id)
	if errors.Is(err, store.ErrNotFound) || errors.Is(err, store.ErrIncomplete) {
		return nil, nil
	}
	return share, err
}

// space counts the disk that the packs of limited owners use. An image that packs share counts once.
type space struct {
	offer, used uint64
	counted     map[cid.Cid]bool
	byOwner     map[stmt.Key]uint64
}

// take counts a pack, and reports true, if it fits.
func (s *space) take(owner stmt.Key, pack *store.Share) bool {
	size := uint64(0)
	for _, e := range pack.Images {
		if !s.counted[e.Root] {
			size += uint64(e.Size)
		}
	}
	if s.used+size > s.offer/4 || s.byOwner[owner]+size > s.offer/8 {
		return false
	}
	s.used, s.byOwner[owner] = s.used+size, s.byOwner[owner]+size
	for _, e := range pack.Images {
		s.counted[e.Root] = true
	}
	return true
}
