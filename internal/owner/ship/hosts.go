package ship

import (
	"context"
	"fmt"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/appinfo"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/owner/hosting"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/packproof"
	"github.com/formthefog/formation/internal/text/advice"
	"github.com/formthefog/formation/store"
)

// ChooseHosts returns the hosts that a ship signs. base is the spec that the ship starts from. The
// caller's default counts only for a new instance that has no choice yet.
func ChooseHosts(ctx context.Context, c *client.Client, on client.Hosts, base crdt.Spec, g *crdt.Grant, isNew bool) (hosting.Choice, error) {
	if on == nil && isNew && len(base.Operators) == 0 && !base.AnyHost {
		on = c.Config().Hosts
	}
	return hosting.Resolve(ctx, c, on, base.Operators, g)
}

// planHosts checks the hosts of next, the spec after a ship, and returns its Leaving.
func planHosts(ctx context.Context, c *client.Client, p *Plan, next crdt.Spec, now api.Instance) (leaving []stmt.Key, err error) {
	r := p.request
	if r.Swap == nil && !r.IsRollback {
		newSecrets := edit.CountSecrets(r.Secrets) > 0 || p.IsNew() && len(next.HeldFor) > 0
		what := hosting.PrivateData(newSecrets || len(p.had) > 0, appinfo.SpecHasVolumes(next))
		if err := hosting.CheckExposure(ctx, c, next, what, newSecrets || appinfo.SpecHasVolumes(next) && !appinfo.SpecHasVolumes(p.Before), advice.Plain("run the command with")); err != nil {
			return nil, err
		}
	}
	if !p.IsNew() && r.On == nil || len(r.Nodes) > 0 {
		return next.Leaving, nil
	}
	return PlanHostChange(ctx, c, p.Before, next, now, r.LeaveNow)
}

// MaxPackProofs covers the releases that a rollback or a slow replica may still need.
const MaxPackProofs = 4

// ProvePack returns a change that shows the hosts that an owner has a pack. Its author needs no proof.
func ProvePack(ctx context.Context, s *store.Store, owner stmt.Key, pack cid.Cid) (func(*crdt.Spec), error) {
	root, err := s.Pack(ctx, pack)
	if err != nil {
		return nil, err
	}
	if stmt.Key(root.Author) == owner {
		return func(*crdt.Spec) {}, nil
	}
	block, err := s.Blocks().Get(ctx, pack)
	if err != nil {
		return nil, fmt.Errorf("read pack %s: %w", pack, err)
	}
	proof := packproof.Compute(owner, block.RawData())
	return func(spec *crdt.Spec) {
		if !slices.Contains(spec.PackProofs, proof) {
			spec.PackProofs = append([]string{proof}, spec.PackProofs[:min(len(spec.PackProofs), MaxPackProofs-1)]...)
		}
	}, nil
}
