package ship

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/wakeup"
)

// KindFence marks the notes about an instance's fence.
const KindFence progress.Kind = "fence"

// planFence starts with the instance's own fence. Its file, its predecessors and the flags then apply, in that order.
func (pl *planner) planFence(ctx context.Context) error {
	p, r, now := pl.plan, pl.request, time.Now().Unix()
	f, written, earlier := pl.from.Fence, p.Root.Run.Fence, fence.Written{}
	readsFile := r.isShip() && !r.InPlace
	var edited fence.Written // a pack that is named by its CID may be an earlier one, so it replaces no list
	if readsFile {
		if r.Draft.Root != nil || !r.Draft.ID.Defined() {
			edited = written
		}
		if !f.IsZero() {
			if present := pl.c.FindRoot(ctx, pl.store, p.Before.Pack); present != nil {
				earlier = present.Run.Fence
			}
		}
		f = f.YieldTo(edited).WithFile(written, earlier.Egress, now)
	}
	f = f.Narrow(r.LeastFence)
	for _, s := range p.predecessors {
		inherited := s.Spec.Fence.YieldTo(edited)
		if s.Deletion != nil {
			if inherited.Expires != 0 && f.Expires == 0 && r.Fence.Lifetime == nil {
				progress.Note(ctx, KindFence, "%s does not get the lifetime of %s\nhint: to set one: {form update %[1]s --lifetime 1h}", pl.name, s)
			}
			inherited = inherited.Network()
		} else if inherited.HasExpired(now) {
			return edit.RefuseExpired(api.Instance{Name: s.Spec.Name, Expired: true})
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
	return checkFence(ctx, pl.c, pl.name, p.Before.Fence, pl.fence, pl.grant != nil)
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
	livesLonger := earlier.Lifetime != 0 && (written.Lifetime == 0 || written.Lifetime > earlier.Lifetime)
	note(flags.Lifetime == nil && f.Expires != 0 && livesLonger, "lifetime", "--lifetime="+lifetime)
}

// checkFence refuses a change that no host could enforce, and announces any other.
func checkFence(ctx context.Context, c *client.Client, name string, before, after fence.Fence, isConfidential bool) error {
	if after == before {
		return nil
	} else if isConfidential {
		return usererr.Errorf(api.ExitUsage, "%s cannot be confidential and have a fence, because only its host could enforce that; nothing was changed", name).
			Hint("to do without the fence: --egress any --isolated=false --lifetime off")
	}
	if err := c.RequireOwnersKey("change of the fence of " + name); err != nil {
		return err
	}
	return noteFence(ctx, c, name, after)
}

// noteFence tells what the nodes will enforce, which the root's fence around the owner may narrow.
func noteFence(ctx context.Context, c *client.Client, name string, asked fence.Fence) error {
	members, err := c.API().Members(ctx)
	if err != nil {
		return err
	}
	for _, m := range members {
		if held := asked.Narrow(m.Fence); c.IsOwn(m.Key) && held.String() != asked.String() {
			progress.Note(ctx, KindFence, "the fence of %s: %s, because all your instances are limited to: %s", name, held, m.Fence)
			return nil
		}
	}
	progress.Note(ctx, KindFence, "the fence of %s: %s", name, cmp.Or(asked.String(), "no limits"))
	return nil
}

// fenceTimeout lets a VM shut down that cannot get its fence while it runs.
const fenceTimeout = 3 * time.Minute

// ErrHostDown means that a fence is signed, but that a host cannot have heard of it.
var ErrHostDown = errors.New("is down or cut off")

// AwaitFence returns once each live host enforces the fence that has just been signed. If another host is down, the error wraps
// ErrHostDown.
func AwaitFence(ctx context.Context, c *client.Client, instance string) error {
	for deadline := time.Now().Add(fenceTimeout); ; {
		i, err := c.API().Instance(ctx, instance)
		if err != nil {
			return err
		}
		var down, pending error
		for _, r := range i.Replicas {
			if r.Live == "dead" {
				down = usererr.Errorf(api.ExitUnreachable, "the fence of %s is signed, but node %s %w; a VM there keeps the former one until the node returns",
					i.Name, c.NodeName(ctx, r.Node), ErrHostDown).
					Hint("check that node with {form node ls}")
			} else if err := checkFenceOn(ctx, c, r.Node, i); err != nil {
				if _, noKey := c.Key(); noKey != nil { // as for the root's fence around another owner
					return usererr.Errorf(api.ExitFailed, "the fence of %s is signed, but form needs a key to ask node %s about it: %v",
						i.Name, c.NodeName(ctx, r.Node), noKey).
						Hint("run {form kit init}, and then this command again")
				}
				pending = usererr.Errorf(api.ExitTimeout, "the fence of %s is signed, but node %s may not enforce it yet: %v", i.Name, c.NodeName(ctx, r.Node), err).
					Hint("check that node with {form node ls}, and run the command again")
			}
		}
		if pending == nil || time.Now().After(deadline) || !wakeup.Sleep(ctx, 200*time.Millisecond) {
			return cmp.Or(pending, down)
		}
	}
}

// WarnIfHostDown is for a command that has more to do, such as bringing the app back. It returns any other error.
func WarnIfHostDown(ctx context.Context, err error) error {
	if !errors.Is(err, ErrHostDown) {
		return err
	}
	progress.Warn(ctx, KindFence, "%v", err)
	return nil
}

func checkFenceOn(ctx context.Context, c *client.Client, node stmt.Key, signed api.Instance) error {
	ctx, cancel := context.WithTimeout(ctx, client.SurveyTimeout)
	defer cancel()
	host, err := c.APIOf(ctx, node)
	if err != nil {
		return err
	}
	there, err := host.Instance(ctx, signed.ID)
	if err == nil && (there.Generation < signed.Generation || there.Spec.Fence != signed.Spec.Fence || there.FencePending) {
		err = errors.New("its VM still has the former one")
	}
	return err
}
