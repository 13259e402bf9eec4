package ship

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/fence"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/internal/wakeup"
)

// KindFence marks the notes about an instance's fence.
const KindFence progress.Kind = "fence"

// planFence starts with the instance's own fence. Its file, its predecessors and the flags then apply, in that order.
func (pl *planner) planFence(ctx context.Context) error {
	p, r, now := pl.plan, pl.request, time.Now().Unix()
	f, written, earlier := pl.base.Fence, p.Root.Run.Fence, fence.Written{}
	readsFile := r.Spec == nil && r.Swap == nil && !r.IsRollback && !r.InPlace
	if readsFile {
		if !f.IsZero() {
			if present := pl.c.FindRoot(ctx, pl.store, p.Before.Pack); present != nil {
				earlier = present.Run.Fence
			}
		}
		f = f.WithFile(written, earlier.Egress, now)
	}
	f = f.Narrow(r.LeastFence)
	for _, s := range p.predecessors {
		inherited := s.Spec.Fence
		if s.Deletion != nil {
			inherited = inherited.Network()
		}
		if r.Fence.Apply(f.Narrow(inherited), now) != r.Fence.Apply(f, now) {
			progress.Note(ctx, KindInherited, "%s gets the fence of %s\nhint: to change it, see the flags for fences in {form update --help}", pl.name, s)
		}
		f = f.Narrow(inherited)
	}
	if pl.fence = r.Fence.Apply(f, now); pl.now.Expired && pl.fence.Expires == p.Before.Fence.Expires {
		return edit.RefuseExpired(pl.now)
	}
	if readsFile {
		noteKeptFence(ctx, pl.name, pl.fence, r.Fence, written, earlier)
	}
	return checkFence(ctx, pl.c, pl.name, pl.now, p.Before.Fence, pl.fence, pl.grant != nil)
}

// noteKeptFence tells which edits of a file have had no effect, or less than they say.
func noteKeptFence(ctx context.Context, name string, f fence.Fence, flags fence.Change, written, earlier fence.Written) {
	note := func(isKept bool, what, flag string) {
		if isKept {
			progress.Note(ctx, KindFence, "the %s of %s does not follow its file\nhint: to change that: {form update %[2]s %s}", what, name, flag)
		}
	}
	note(flags.Egress == nil && f.Egress != written.Egress && cmp.Or(written.Egress, earlier.Egress) != fence.Any, "egress", "--egress="+written.Egress.String())
	note(flags.Isolated == nil && f.Isolated && earlier.Isolated && !written.Isolated, "isolation", "--isolated=false")
	lifetime := "off"
	if written.Lifetime != 0 {
		lifetime = (time.Duration(written.Lifetime) * time.Second).String()
	}
	note(flags.Lifetime == nil && f.Expires != 0 && earlier.Lifetime != 0 && written.Lifetime != earlier.Lifetime, "lifetime", "--lifetime="+lifetime)
}

// EnforcesFences reports whether a node is new enough.
func EnforcesFences(n api.Node) bool { return n.Labels[fence.Label] == fence.Kept }

// checkFence refuses a change that the instance's hosts could not enforce, and announces any other. i is zero for a new
// instance.
func checkFence(ctx context.Context, c *client.Client, name string, i api.Instance, before, after fence.Fence, isConfidential bool) error {
	if after == before {
		return nil
	} else if isConfidential {
		return usererr.Errorf(api.ExitUsage, "%s cannot be confidential and have a fence, because only its host could enforce that; nothing was changed", name).
			Hint("to do without the fence: --egress any --isolated=false --lifetime off")
	}
	nodes, err := c.API().Nodes(ctx)
	if err = cmp.Or(err, c.RequireOwnersKey("change of the fence of "+name)); err != nil {
		return err
	}
	isAnyAble := slices.ContainsFunc(nodes, EnforcesFences)
	for _, n := range nodes {
		hasIt := func(r api.Replica) bool {
			return r.Node == n.Key || slices.ContainsFunc(r.Copies, func(o api.Copy) bool { return o.Node == n.Key })
		}
		// An older node would give its replica up, and with it the data.
		if !after.IsZero() && !EnforcesFences(n) && (!isAnyAble || slices.ContainsFunc(i.Replicas, hasIt)) {
			return usererr.Errorf(api.ExitFailed, "node %s cannot enforce a fence for %s: %w; nothing was changed", c.NodeName(ctx, n.Key), name, client.ErrOutdated).
				Hint("run {form node upgrade}, and then this command again")
		}
	}
	progress.Note(ctx, KindFence, "the fence of %s: %s", name, cmp.Or(after.String(), "no limits"))
	return nil
}

// fenceTimeout lets a VM shut down that cannot get its fence while it runs.
const fenceTimeout = 3 * time.Minute

// AwaitFence returns once each live host enforces the fence that has just been signed.
func AwaitFence(ctx context.Context, c *client.Client, instance string) error {
	i, err := c.API().Instance(ctx, instance)
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, fenceTimeout)
	defer cancel()
	for _, r := range i.Replicas {
		if r.Live == "dead" {
			progress.Warn(ctx, KindFence, "node %s is down or cut off; %s keeps its former fence there until the node learns of the change", c.NodeName(ctx, r.Node), i.Name)
			continue
		}
		for r.Phase != string(crdt.ClaimFailed) {
			err := checkFenceOn(limited, c, r.Node, i)
			if err == nil {
				break
			} else if !wakeup.Sleep(limited, 200*time.Millisecond) {
				return cmp.Or[error](ctx.Err(), usererr.Errorf(api.ExitTimeout, "the fence of %s is signed, but node %s may not enforce it yet: %v", i.Name, c.NodeName(ctx, r.Node), err).
					Hint("check that node with {form node ls}, and run the command again"))
			}
		}
	}
	return nil
}

func checkFenceOn(ctx context.Context, c *client.Client, node stmt.Key, signed api.Instance) error {
	host, err := c.APIOf(ctx, node)
	if err != nil {
		return err
	}
	there, err := host.Instance(ctx, signed.ID)
	if err == nil && (there.Generation < signed.Generation || there.FencePending) {
		err = errors.New("its VM still has the former one")
	}
	return err
}
