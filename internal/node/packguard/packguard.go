// Package packguard keeps the pack of an instance that names its hosts from everybody else.
//
// A pack's CID is public, but the CIDs of its layers are only in its root block. So the guard decides
// who gets that block, and for whom the node runs the pack. An owner is entitled to a pack if it is the
// pack's author, or has shown a proof. A pack is private once an entitled owner has used it with named
// hosts, except while an entitled owner runs it on any host or has published it. See decision 0054.
package packguard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/protocol/packproof"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
)

// ErrPrivate means that an owner is not entitled to a private pack.
var ErrPrivate = errors.New("it is private to another owner")

// mark records that an owner has used a pack with named hosts. It counts only if Proof is right.
type mark struct {
	Owner stmt.Key `json:"owner"`
	Proof string   `json:"proof"`
}

// Guard is safe for concurrent use.
type Guard struct {
	store *store.Store
	view  func() *crdt.View
	path  string

	mu        sync.Mutex
	marks     map[string][]mark // by pack, as in the file
	pushes    map[string]int    // running calls of Receive, by pack
	indexed   *crdt.View
	users     map[string][]*crdt.Spec       // of indexed, by pack
	published map[string][]crdt.Publication // likewise
}

// Open loads the marks that earlier runs have saved at path.
func Open(path string, s *store.Store, view func() *crdt.View) (*Guard, error) {
	g := &Guard{store: s, view: view, path: path, pushes: map[string]int{}}
	if err := jsonfile.ReadIfExists(path, &g.marks); err != nil {
		return nil, fmt.Errorf("%s: %w; repair the file, or delete it and let all members fetch the packs of earlier releases", path, err)
	}
	return g, nil
}

// lookUp returns the current view, and its instances that use a pack, and the pack's marks.
func (g *Guard) lookUp(pack string) (*crdt.View, []*crdt.Spec, []mark) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if v := g.view(); v != g.indexed {
		g.indexed, g.users = v, map[string][]*crdt.Spec{}
		g.published = map[string][]crdt.Publication{}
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
	return g.indexed, g.users[pack], g.marks[pack]
}

func namesHosts(s *crdt.Spec) bool { return len(s.Operators) > 0 }

// MayBePrivate reports whether anybody says that a pack is private. It needs no root block.
func (g *Guard) MayBePrivate(pack cid.Cid) bool {
	_, users, marks := g.lookUp(packproof.RootOf(pack).String())
	return len(marks) > 0 || slices.ContainsFunc(users, namesHosts)
}

// standing is what a node knows about a pack whose root block it has.
type standing struct {
	view      *crdt.View
	block     []byte
	author    stmt.Key
	isPrivate bool
	owners    map[stmt.Key]bool // the entitled ones, besides the author
	users     []*crdt.Spec      // the instances of entitled owners
	unmarked  []stmt.Key        // owners that name hosts for it, and have no mark yet
}

func (s standing) isEntitled(owner stmt.Key) bool { return owner == s.author || s.owners[owner] }

// assess returns store.ErrNotFound if c is not a pack of the store.
func (g *Guard) assess(ctx context.Context, c cid.Cid) (s standing, err error) {
	c = packproof.RootOf(c)
	root, err := g.store.Pack(ctx, c)
	if err != nil {
		return s, err
	}
	block, err := g.store.Blocks().Get(ctx, c)
	if err != nil {
		return s, err
	}
	v, users, marks := g.lookUp(c.String())
	s = standing{view: v, block: block.RawData(), author: stmt.Key(root.Author), owners: map[stmt.Key]bool{}}
	for _, m := range marks {
		if m.Proof == packproof.Compute(m.Owner, s.block) {
			s.isPrivate, s.owners[m.Owner] = true, true
		}
	}
	marked, isShared := maps.Clone(s.owners), false
	for _, u := range users {
		if slices.Contains(u.PackProofs, packproof.Compute(u.Owner, s.block)) {
			s.owners[u.Owner] = true
		}
	}
	for _, u := range users {
		if !s.isEntitled(u.Owner) {
			continue
		}
		s.users, s.isPrivate, isShared = append(s.users, u), s.isPrivate || namesHosts(u), isShared || !namesHosts(u)
		if namesHosts(u) && !marked[u.Owner] {
			s.unmarked, marked[u.Owner] = append(s.unmarked, u.Owner), true
		}
	}
	s.isPrivate = s.isPrivate && !isShared && !g.isPublished(c, s.block)
	return s, nil
}

// IsProven reports whether the owner of a publication is entitled to its pack, which has this root block.
func IsProven(p crdt.Publication, rootBlock []byte) bool {
	return p.Proof == packproof.Compute(p.Owner, rootBlock)
}

// isPublished needs an earlier call of lookUp.
func (g *Guard) isPublished(pack cid.Cid, rootBlock []byte) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.ContainsFunc(g.published[pack.String()], func(p crdt.Publication) bool { return IsProven(p, rootBlock) })
}

// Asker is a peer, as far as its connection proves.
type Asker struct {
	Node   stmt.Key // zero unless it is a member node
	Owner  stmt.Key // for whom it acts; zero if for nobody
	Device stmt.Key // the limited key with which it does so; zero for the owner's own
}

// MayGet reports whether a peer may have a block. It refuses only the root blocks of private packs.
func (g *Guard) MayGet(ctx context.Context, a Asker, block cid.Cid) bool {
	if !g.MayBePrivate(block) {
		return true
	}
	s, err := g.assess(ctx, block)
	if err != nil {
		return g.isOtherBlock(ctx, block)
	}
	// Another owner's pack could list the root as a chunk, and so have a host fetch it for that owner.
	if s.isPrivate && block.Type() != cid.DagCBOR {
		return false
	}
	if !s.isPrivate || !a.Node.IsZero() && slices.ContainsFunc(s.users, func(u *crdt.Spec) bool { return s.view.MayRun(u, a.Node) }) {
		return true
	}
	if a.Owner.IsZero() || !s.isEntitled(a.Owner) {
		return false
	}
	d, listed := s.view.Device(a.Owner, a.Device)
	return a.Device.IsZero() || listed && (d.MayReadAll() || a.Device == s.author || slices.ContainsFunc(s.view.InstancesOf(a.Owner), func(u crdt.Spec) bool {
		return (d.MayRead(u.Name) || slices.Contains(u.Delegates, a.Device)) && g.isReleaseOf(ctx, &u, block)
	}))
}

// isOtherBlock reports whether the store has a block, and not as a pack. Anybody can name a base or a
// chunk as a private pack. The order of the two questions matters for a pack that is just arriving.
func (g *Guard) isOtherBlock(ctx context.Context, block cid.Cid) bool {
	has, _ := g.store.Blocks().Has(ctx, block) // false after an error
	_, err := g.store.Pack(ctx, packproof.RootOf(block))
	return has && errors.Is(err, store.ErrNotFound)
}

// isReleaseOf reports whether an instance uses a pack now, or the pack has the instance's name.
func (g *Guard) isReleaseOf(ctx context.Context, s *crdt.Spec, pack cid.Cid) bool {
	pack = packproof.RootOf(pack)
	root, err := g.store.Pack(ctx, pack)
	return s.Pack == pack.String() || s.Fallback.Pack == pack.String() || err == nil && root.Name == s.Name
}

// CheckUse returns ErrPrivate unless the node may run a pack of its store for an owner, or give it to
// that owner in a backup.
func (g *Guard) CheckUse(ctx context.Context, owner stmt.Key, pack cid.Cid) error {
	if !g.MayBePrivate(pack) {
		return nil
	}
	s, err := g.assess(ctx, pack)
	if err == nil && s.isPrivate && !s.isEntitled(owner) {
		return ErrPrivate
	}
	return err
}

// Receive calls fetch for a pack that an owner sends ahead of its spec, and keeps the pack private from
// its first block on. A wrong proof has no effect.
func (g *Guard) Receive(ctx context.Context, owner stmt.Key, pack cid.Cid, proof string, fetch func() error) error {
	name, m := packproof.RootOf(pack).String(), mark{owner, proof}
	err := g.update(func(marks map[string][]mark) {
		if g.pushes[name]++; !slices.Contains(marks[name], m) {
			marks[name] = append(slices.Clip(marks[name]), m)
		}
	})
	if err == nil {
		err = fetch()
	}
	s, unknown := g.assess(context.WithoutCancel(ctx), pack)
	return errors.Join(err, g.update(func(marks map[string][]mark) {
		if g.pushes[name]--; g.pushes[name] == 0 {
			delete(g.pushes, name)
		}
		if unknown == nil && proof != packproof.Compute(owner, s.block) || errors.Is(unknown, store.ErrNotFound) && g.pushes[name] == 0 {
			marks[name] = slices.DeleteFunc(slices.Clone(marks[name]), func(o mark) bool { return o == m })
		}
	}))
}

// update edits a copy of the marks, with g.mu locked, and saves it if it differs.
func (g *Guard) update(edit func(marks map[string][]mark)) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	next := make(map[string][]mark, len(g.marks))
	maps.Copy(next, g.marks)
	edit(next)
	maps.DeleteFunc(next, func(_ string, list []mark) bool { return len(list) == 0 })
	if maps.EqualFunc(next, g.marks, slices.Equal) {
		return nil
	}
	if err := jsonfile.Write(g.path, next); err != nil {
		return fmt.Errorf("save the list of private packs: %w", err)
	}
	g.marks = next
	return nil
}

// Remember marks the packs that instances with named hosts use now, so that they stay private after the
// next release. It forgets the packs that have left the store.
func (g *Guard) Remember(ctx context.Context) error {
	g.lookUp("")
	g.mu.Lock()
	var packs []string
	for pack, users := range g.users {
		if slices.ContainsFunc(users, func(u *crdt.Spec) bool {
			return namesHosts(u) && !slices.ContainsFunc(g.marks[pack], func(m mark) bool { return m.Owner == u.Owner })
		}) {
			packs = append(packs, pack)
		}
	}
	g.mu.Unlock()
	added := map[string][]mark{}
	for _, pack := range packs {
		if c, err := cid.Decode(pack); err == nil {
			s, _ := g.assess(ctx, c) // a pack that is not here needs no mark
			for _, owner := range s.unmarked {
				added[pack] = append(added[pack], mark{owner, packproof.Compute(owner, s.block)})
			}
		}
	}
	if len(added) == 0 {
		return nil
	}
	return g.update(func(marks map[string][]mark) {
		for pack := range marks {
			c, _ := cid.Decode(pack) // the store does not find an undefined CID
			if _, err := g.store.Pack(ctx, c); errors.Is(err, store.ErrNotFound) && g.pushes[pack] == 0 {
				delete(marks, pack)
			}
		}
		for pack, list := range added {
			marks[pack] = slices.Concat(marks[pack], list)
		}
	})
}

// rememberPause limits the work in a swarm whose view changes all the time.
const rememberPause = 250 * time.Millisecond

// Run calls Remember for each view until views is closed.
func (g *Guard) Run(ctx context.Context, views <-chan *crdt.View, log *slog.Logger) {
	for range views {
		if err := g.Remember(ctx); err != nil {
			log.Warn("cannot record which packs are private; will try again", "err", err)
		}
		wakeup.Sleep(ctx, rememberPause)
	}
}
