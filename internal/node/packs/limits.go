package packs

import (
	"context"
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/reconcile"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
)

// uploadWindow is how long an unused pack can stay in the store: its retention, and the next collection.
const uploadWindow = reconcile.PackRetention + 10*time.Minute

// Fetch downloads a pack. It stops a public member's transfer as soon as its size is known to be too large.
func (c *Service) Fetch(ctx context.Context, owner stmt.Key, id string, r api.FetchRequest, progress func(api.FetchProgress)) error {
	if !c.cfg.Terms.IsLimited(owner) {
		return c.download(ctx, owner, id, r, progress)
	}
	if r.Pin {
		return api.Problemf(api.ExitNotAllowed, "a member with a budget cannot pin a pack on another's node").WithHint("nodes keep a pack for as long as an instance uses it")
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	upload, arrived := c.ledger.Begin(owner), int64(0)
	defer func() { upload.End(uint64(arrived)) }()
	var refusal error
	err := c.download(ctx, owner, id, r, func(s api.FetchProgress) {
		arrived = s.Moved
		size := uint64(s.Moved + max(s.Total-s.Bytes, 0))
		if room, ok := upload.Reserve(size); !ok && refusal == nil {
			refusal = api.Problemf(api.ExitNotAllowed, "the pack needs %s on this node, which now has %s for your packs", phrase.Bytes(size), phrase.Bytes(room)).
				WithHint(fmt.Sprintf("ship to another node, or again in %.0f minutes", uploadWindow.Minutes()))
			stop()
		}
		progress(s)
	})
	if refusal != nil {
		return refusal
	}
	return err
}
