package packaccess

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/protocol/packproof"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
)

// mark records that an owner has shown its proof for a pack. A spec has only the proofs of its latest packs, and a
// mark lasts while the node has the pack. It counts only if Proof is right.
type mark struct {
	Owner stmt.Key `json:"owner"`
	Proof string   `json:"proof"`
}

// Receive notes the proof of an owner that has just sent a pack. A wrong proof has no effect.
func (g *Rules) Receive(ctx context.Context, owner stmt.Key, pack cid.Cid, proof string) error {
	s, err := g.assess(ctx, pack)
	if err != nil || owner == s.author || proof != packproof.Compute(owner, s.block) {
		return err
	}
	return g.addMarks(ctx, map[string][]mark{s.pack.String(): {{owner, proof}}})
}

// Remember turns the proofs in specs into marks.
func (g *Rules) Remember(ctx context.Context) error {
	return g.markUsers(ctx, func(u *appspec.Spec, _ []mark) bool { return len(u.PackProofs) > 0 },
		func(s standing, owner stmt.Key) bool { return slices.Contains(s.proven, owner) })
}

// AdoptUsers entitles the owners that use a pack of this node without a proof. Call it once, when the node's stored
// record has protocol 0. The packs of such a data folder may lack marks, which gave them to every member.
func (g *Rules) AdoptUsers(ctx context.Context) error {
	return g.markUsers(ctx, func(_ *appspec.Spec, marks []mark) bool { return len(marks) == 0 }, func(standing, stmt.Key) bool { return true })
}

// markUsers marks the owners of the instances that pass both tests. The first spares reading most packs.
func (g *Rules) markUsers(ctx context.Context, mayPass func(*appspec.Spec, []mark) bool, passes func(standing, stmt.Key) bool) error {
	unmarked := map[string][]stmt.Key{}
	g.mu.Lock()
	g.indexView()
	for pack, users := range g.users {
		for _, u := range users {
			if mayPass(u, g.marks[pack]) && !slices.ContainsFunc(g.marks[pack], func(m mark) bool { return m.Owner == u.Owner }) {
				unmarked[pack] = append(unmarked[pack], u.Owner)
			}
		}
	}
	g.mu.Unlock()
	added := map[string][]mark{}
	for pack, owners := range unmarked {
		c, _ := cid.Decode(pack) // the store does not find an undefined CID
		s, err := g.assess(ctx, c)
		if err != nil {
			continue // a pack that is not here needs no mark
		}
		for _, owner := range owners {
			if owner != s.author && passes(s, owner) {
				added[pack] = append(added[pack], mark{owner, packproof.Compute(owner, s.block)})
			}
		}
	}
	return g.addMarks(ctx, added)
}

// addMarks saves the marks if any is new. It then also forgets the packs that have left the store.
func (g *Rules) addMarks(ctx context.Context, added map[string][]mark) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	next := map[string][]mark{}
	maps.Copy(next, g.marks)
	for pack, list := range added {
		for _, m := range list {
			if !slices.Contains(next[pack], m) {
				next[pack] = append(slices.Clip(next[pack]), m)
			}
		}
	}
	if maps.EqualFunc(next, g.marks, slices.Equal) {
		return nil
	}
	maps.DeleteFunc(next, func(pack string, _ []mark) bool {
		c, _ := cid.Decode(pack) // the store does not find an undefined CID
		_, err := g.cfg.Store.Pack(ctx, c)
		return errors.Is(err, store.ErrNotFound)
	})
	if err := jsonfile.Write(g.cfg.Path, next); err != nil {
		return fmt.Errorf("save the owners of packs: %w", err)
	}
	g.marks = next
	return nil
}

// rememberPause limits the work in a swarm whose view changes all the time.
const rememberPause = 250 * time.Millisecond

// Run calls Remember for each view until views is closed.
func (g *Rules) Run(ctx context.Context, views <-chan *crdt.View, log *slog.Logger) {
	for range views {
		if err := g.Remember(ctx); err != nil {
			log.Warn("cannot record the owners of packs; will try again", "err", err)
		}
		wakeup.Sleep(ctx, rememberPause)
	}
}
