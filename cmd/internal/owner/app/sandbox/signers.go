package sandbox

import (
	"context"
	"sync"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/internal/wakeup"
)

// maxSigners limits the creations and deletions that are between reading the owner's state and submitting. Each leaves
// a page that the others lack, and nodes store few such pages (decision 4). Programs ask for hundreds at once.
const maxSigners = 8

type signers struct {
	once  sync.Once
	slots chan struct{}
}

func awaitSigningSlot(ctx context.Context, c *client.Client) (release func(), err error) {
	s := client.State[signers](c)
	s.once.Do(func() { s.slots = make(chan struct{}, maxSigners) })
	if !wakeup.Put(ctx, s.slots, struct{}{}) {
		return nil, ctx.Err()
	}
	return sync.OnceFunc(func() { <-s.slots }), nil
}
