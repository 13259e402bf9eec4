package packs

import (
	"context"
	"errors"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store"
)

// Only its hosts have the pack of an instance. When they are lost, the pack must come
// from the owner again.

// Supply sends an instance's pack to a host if this machine has the pack and the hosts lack it. A
// failure is only a warning, because a node may still find the pack elsewhere.
func Supply(ctx context.Context, c *client.Client, i api.Instance) {
	if err := Resend(ctx, c, i); err != nil && ctx.Err() == nil {
		progress.Warn(ctx, client.KindSend, "the hosts of %s may lack its pack: %v\nhint: %s", i.Name, err, ResendRemedy(i.Name, i.Pack))
	}
}

// Resend is Supply for a caller that cannot go on without the pack.
func Resend(ctx context.Context, c *client.Client, i api.Instance) error {
	_, spec, err := c.LoadSpec(ctx, i)
	if err != nil || c.PackStore() == nil {
		return err
	}
	spec.Leaving = nil
	hosts, err := hosting.Load(ctx, c, spec)
	if err != nil {
		return err
	}
	holders, err := c.API().Holders(ctx, spec.Pack)
	if err != nil {
		return err
	}
	live := slices.DeleteFunc(hosts.Allowed(), func(n api.Node) bool { return n.Live == "dead" })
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
		switch has, err := s.Complete(ctx, id); {
		case err != nil:
			return err
		case has:
			return PushFor(ctx, c, id, spec)
		case slices.ContainsFunc(hosts.Nodes, func(n api.Node) bool { return n.Live != "dead" && slices.Contains(holders.Nodes, n.Key) }):
			return nil
		}
		return errors.New("neither a node that answers nor this machine has it")
	})
}

// FetchHints returns what the owner can do about an instance whose node cannot fetch its pack. It is
// empty for other instances.
func FetchHints(i api.Instance) []advice.Text {
	if !i.HasCode(codes.FetchFailed) {
		return nil
	}
	return []advice.Text{ResendRemedy(i.Name, i.Pack), advice.Textf("or ship its files again, or restore a backup of this release: {form restore FILE}")}
}

// ResendRemedy sends the pack of an instance again.
func ResendRemedy(name, pack string) advice.Text {
	return advice.Textf("if no node has the pack any more, send it from the machine that shipped it: {form ship %s --name %s}", pack, name)
}
