package api

import (
	"sync"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

// WorldCache keeps the latest world.World, because one response covers many instances. It is safe for concurrent use.
type WorldCache struct {
	Build func(*crdt.View) world.World
	// Verdicts returns a number that changes whenever a node is found dead, or answers again.
	Verdicts func() uint64

	mu       sync.Mutex
	view     *crdt.View // this and the next two fields describe what world was built from
	verdicts uint64
	builtAt  time.Time
	world    world.World
}

// worldLifetime is how long a cached World is used. Doubts about claims end with time alone.
const worldLifetime = time.Second

// Of returns the World of a view.
func (c *WorldCache) Of(v *crdt.View) world.World {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now, verdicts := time.Now(), c.Verdicts(); c.view != v || c.verdicts != verdicts || now.Sub(c.builtAt) > worldLifetime {
		c.view, c.verdicts, c.builtAt, c.world = v, verdicts, now, c.Build(v).Counted()
	}
	return c.world
}
