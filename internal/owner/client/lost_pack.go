package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/store"
)

// Only its hosts have the pack of an instance that names them. When they are lost, the pack must come
// from the owner again.

// supplyPack sends an instance's pack to a host if this machine has the pack and the hosts lack it. A
// failure is only a warning, because a node may still find the pack elsewhere.
func (c *Client) supplyPack(ctx context.Context, i api.Instance) {
	if err := c.pushMissingPack(ctx, i); err != nil && ctx.Err() == nil {
		progress.Warn(ctx, KindSend, "the hosts of %s may lack its pack: %v\nhint: %s", i.Name, err, ResendRemedy(i.Name, i.Pack))
	}
}

func (c *Client) pushMissingPack(ctx context.Context, i api.Instance) error {
	_, spec, err := c.loadSpec(ctx, i)
	if err != nil || c.cfg.Store == nil {
		return err
	}
	spec.Leaving = nil
	hosts, err := c.listHosts(ctx, spec)
	if err != nil {
		return err
	}
	holders, err := c.API().Holders(ctx, spec.Pack)
	if err != nil {
		return err
	}
	live := slices.DeleteFunc(hosts.allowed(), func(n api.Node) bool { return n.Live == "dead" })
	hasPack := func(n api.Node) bool {
		return slices.Contains(holders.Nodes, n.Key) || slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
			return r.Node == n.Key && r.Pack == spec.Pack && (r.StartedAt != nil || r.Code == codes.AwaitsSecrets) // both follow the fetch
		})
	}
	// A holder may have died a moment ago, so a failed fetch counts more than the list of holders.
	if len(live) == 0 || slices.ContainsFunc(live, hasPack) && !i.HasCode(codes.FetchFailed) {
		return nil
	}
	id, err := cid.Decode(spec.Pack)
	if err != nil {
		return err
	}
	return c.WithStore(ctx, func(s *store.Store) error {
		if has, err := s.Complete(ctx, id); errors.Is(err, store.ErrNotFound) || err == nil && !has {
			if len(holders.Nodes) > 0 {
				return nil
			}
			return errors.New("this machine lacks it too")
		} else if err != nil {
			return err
		}
		return c.pushPackFor(ctx, id, spec)
	})
}

// fetchGrace is how long a node may take to notice that its pack has become available.
const fetchGrace = 20 * time.Second

// mayBeOldFetchFailure reports whether an instance has failed because of a fetch that may have ended
// before this client sent the pack.
func (w *Waiting) mayBeOldFetchFailure(i api.Instance) bool {
	if i.Status != api.StatusFailure || !i.HasCode(codes.FetchFailed) {
		return false
	}
	at, sent := w.c.packSentAt.Load(i.Pack)
	return sent && !w.Passed(at.(time.Time), fetchGrace)
}

// mayBeMended reports whether an instance's failure may have a cause that this client has just removed.
func (w *Waiting) mayBeMended(i api.Instance) bool {
	return w.mayBeOldRefusal(i) || w.mayBeOldFetchFailure(i)
}

// FetchHints returns what the owner can do about an instance whose node cannot fetch its pack. It is
// empty for other instances.
func FetchHints(i api.Instance) []string { return hintsOf(fetchRemedies(i)) }

func fetchRemedies(i api.Instance) []Remedy {
	if !i.HasCode(codes.FetchFailed) {
		return nil
	}
	return []Remedy{ResendRemedy(i.Name, i.Pack), {Text: "or ship its files again, or restore a backup of this release: form restore FILE"}}
}

// ResendRemedy sends the pack of an instance again.
func ResendRemedy(name, pack string) Remedy {
	return Remedy{"if no node has the pack any more, send it from the machine that shipped it", fmt.Sprintf("form ship %s --name %s", pack, name)}
}

// backupPackHint is for a restore into an instance whose own pack may be lost.
func backupPackHint(name, pack string) string {
	return fmt.Sprintf("if its pack is lost, give it the backup's pack, and restore again: form ship %s --name %s", pack, name)
}
