package await

import (
	"context"
	"fmt"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/codes"
)

// ServeUntilStored serves the pack until enough nodes have it and k has delivered the secrets, or
// until the release fails or is replaced. After limit it only warns, because the instance is
// shipped.
func ServeUntilStored(ctx context.Context, c *client.Client, id cid.Cid, inst string, k *SecretDelivery, limit time.Duration) error {
	task := progress.Start(ctx, client.KindHold, "waiting for peers to store the pack")
	defer task.Done()
	hctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var h api.Holders // the last successful reply; the call that times out returns none
	refused := false  // the nodes have refused the change, so they do not fetch its pack
	err := c.WatchOnAnyNode(hctx, inst, func(w *client.Waiting) (bool, error) {
		now, err := c.API().Holders(hctx, id.String())
		if err != nil {
			return false, err
		}
		h = now
		task.Title(fmt.Sprintf("%s the pack; the target is %d", peersHoldText(len(h.Nodes)), h.Wanted))
		i, err := c.API().Instance(hctx, inst)
		if err != nil {
			return false, err
		}
		given, err := k.Update(hctx, i)
		if err != nil {
			return false, err
		}
		// h is computed from the claims, so it is too low while slots may still be claimed.
		settled := i.Status != api.StatusPending || appinfo.CountClaimedSlots(i) >= appinfo.CountWantedSlots(i) ||
			i.HasCode(codes.AwaitsData) // it stays pending until the caller restores it, also if no node is left for a slot
		enough := settled && given && len(h.Nodes) >= h.Wanted
		failed := i.Status == api.StatusFailure && !w.MayBeMended(i)
		refused = failed && i.Code == codes.ChangeRefused
		return enough || failed || i.Pack != id.String(), nil
	})
	task.Done()
	switch {
	case err != nil && (ctx.Err() != nil || hctx.Err() == nil):
		return err
	case h.Wanted > 0 && len(h.Nodes) >= h.Wanted && k.isPending():
		progress.Note(ctx, client.KindHold, "%s the pack", peersHoldText(len(h.Nodes)))
	case h.Wanted > 0 && len(h.Nodes) >= h.Wanted:
		progress.Note(ctx, client.KindHold, "%s the pack; the swarm no longer needs the copy that form has", peersHoldText(len(h.Nodes)))
	case refused: // the caller reports that
	case h.Wanted == 0 && err == nil:
		progress.Note(ctx, client.KindHold, "no peer needs the pack, so there is nothing to wait for")
	case h.Wanted == 0:
		progress.Warn(ctx, client.KindHold, "no node has claimed a replica yet\nhint: to see why: {form explain %s}", inst)
	default:
		progress.Warn(ctx, client.KindHold, "%s the pack, but the target is %d; if all copies are lost, no new replica can start\n"+
			"hint: ship again when more nodes are up, or wait longer with --hold 30m", peersHoldText(len(h.Nodes)), h.Wanted)
	}
	if k.isPending() {
		progress.Warn(ctx, client.KindSecrets, "no node has received the secrets yet, and the instance cannot start without them\n"+
			"hint: once nodes have claimed its replicas: {form secret sync %s}", inst)
	}
	return nil
}

func peersHoldText(n int) string {
	if n == 1 {
		return "1 peer has"
	}
	return fmt.Sprintf("%d peers have", n)
}

// DefaultHold is how long a ship waits for the swarm to store its pack.
const DefaultHold = 3 * time.Minute
