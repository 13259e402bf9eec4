package reconcile

import (
	"cmp"
	"context"
	"fmt"
	"maps"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/store/rootnode"
)

// rootCache keeps the verified root nodes that the last step has used. Each step defines every VM again, and would
// otherwise check two signatures for each. Only the loop uses it, and never modifies a root.
type rootCache struct {
	used, before map[cid.Cid]packRoots
}

type packRoots struct {
	pack *rootnode.Root
	base *rootnode.Base
}

// beginStep also forgets the packs that the store has lost.
func (c *rootCache) beginStep(packs *packCache) {
	c.used, c.before = nil, c.used
	maps.DeleteFunc(c.before, func(pack cid.Cid, _ packRoots) bool {
		name := pack.String()
		return packs.statusOf([]string{name})[name].State != plan.Complete
	})
}

func (c *rootCache) load(ctx context.Context, content Content, pack cid.Cid) (roots packRoots, err error) {
	if roots = cmp.Or(c.used[pack], c.before[pack]); roots.pack == nil {
		if roots.pack, err = content.Pack(ctx, pack); err != nil {
			return roots, fmt.Errorf("pack %s: %w", pack, err)
		}
		if roots.base, err = content.Base(ctx, roots.pack.Base); err != nil {
			return roots, fmt.Errorf("base %s: %w", roots.pack.Base, err)
		}
	}
	if c.used == nil {
		c.used = map[cid.Cid]packRoots{}
	}
	c.used[pack] = roots
	return roots, nil
}
