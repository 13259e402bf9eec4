package ship

import (
	"cmp"
	"context"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/variables"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/store"
)

// Update changes an instance's settings, and keeps its pack and its disks.
func Update(ctx context.Context, c *client.Client, i api.Instance, w Settings) error {
	return UpdateAs(ctx, c, i, Request{Settings: w})
}

// UpdateAs is Update with a request's Settings, NoRollback and ReadyWithin.
func UpdateAs(ctx context.Context, c *client.Client, i api.Instance, r Request) (err error) {
	w := r.Settings
	r.Name = i.Name
	if err := cmp.Or(r.Check(), c.RequireOwner(i)); err != nil {
		return err
	}
	au, before, err := c.LoadSpec(ctx, i)
	if err == nil {
		err = w.ChooseSSHKeys(ctx, c, before)
	}
	if err != nil {
		return err
	}
	hosts, err := hosting.Resolve(ctx, c, w.On, before.Operators, before.Grant)
	if err != nil {
		return err
	}
	sealer, err := variables.NewSealer(c, i.ID, &before)
	if err != nil {
		return err
	}
	after := before
	w.Change(&after)
	w.sealVariables(sealer, &after, &before)
	hosts.Apply(&after)
	networks, err := w.chooseNetworks(c, &after, false, au.Instances())
	if err != nil {
		return err
	}
	if err := checkSleep(after); err != nil {
		return err
	}
	if !w.SeparateData {
		if err := lifecycle.RefuseSplit(ctx, c, i, after.Replicas, after.Partition); err != nil {
			return err
		}
	}
	now, hasFence := time.Now().Unix(), w.Fence != fence.Change{}
	after.SetFence(w.Fence.Apply(before.Fence, now))
	if err := checkFence(ctx, c, i.Name, before.Fence, after.Fence, before.IsConfidential()); err != nil {
		return err
	}
	if hasFence && after.Fence == before.Fence { // the root's fence may leave the flags without effect
		if err := noteFence(ctx, c, i.Name, after.Fence); err != nil {
			return err
		}
	}
	if after.Grant, err = ChangeGrant(i.Name, before.Grant, w.Grant); err != nil {
		return err
	}
	if err := keyholder.CheckGrantChange(ctx, c, before, after, i); err != nil {
		return err
	}
	grant.SetLabels(&after)
	if after.Grant.String() != before.Grant.String() || !release.RunsSame(before, after) {
		if after.Grant, err = refreshGrant(ctx, c, i, after.Grant); err != nil {
			return err
		}
	}
	var voters []stmt.Key
	if w.Voters.IsGiven() || hosts.IsMade() || hasFence && after.Partition == appspec.PartitionFence {
		if voters, err = hosting.ChooseVoters(ctx, c, w.Voters, after.Partition, after); err != nil {
			return err
		}
	}
	if w.Replicate.Mode != "" {
		w.Replicate = withCountOf(w.Replicate, copiesOf(before))
		if err := warnAboutCopies(ctx, c, after, i, w.Replicate); err != nil {
			return err
		}
		setCopies(&after, w.Replicate)
	}
	if hosts.IsMade() {
		if after.Leaving, err = PlanHostChange(ctx, c, before, after, i, w.LeaveNow); err != nil {
			return err
		}
	}
	var leftSlots []int
	if w.LeaveNow {
		if leftSlots, err = hosting.FindLeftSlots(ctx, c, before, after, i); err != nil {
			return err
		}
	}
	change := func(s *appspec.Spec) {
		latest := *s
		w.Change(s)
		w.sealVariables(sealer, s, &latest)
		if voters != nil {
			s.Voters = voters
		}
		if w.Networks == nil {
			networks = s.Networks
		}
		w.Reach.apply(s, networks)
		hosts.Apply(s)
		if hosts.IsMade() {
			s.Leaving = after.Leaving
		}
		setCopies(s, cmp.Or(w.Replicate, copiesOf(*s)))
		if hasFence {
			s.SetFence(w.Fence.Apply(s.Fence, now))
		}
		if after.Grant.String() != before.Grant.String() {
			slots := s.Grant.Slots // a restore may have changed them meanwhile
			s.Grant = new(*after.Grant)
			s.Grant.Slots = slots
		}
		grant.AllowEmpty(s, leftSlots...)
	}
	if err := w.joinSiblings(ctx, c, after, au.Instances()); err != nil {
		return err
	}
	if release.RunsSame(before, after) {
		err = edit.Spec(ctx, c, i, change)
	} else {
		err = signRelease(ctx, c, i, r, change)
	}
	if err == nil && i.Expired && w.Fence.Lifetime != nil { // its nodes may have restarted since
		err = secrets.Supply(ctx, c, i)
	}
	if err != nil {
		return err
	}
	noteGrant(ctx, before, after)
	WarnOfStandbys(ctx, c, i.ID, before, after)
	if hosts.IsMade() {
		packs.Supply(ctx, c, i)
		err = FinishLeaving(ctx, c, i)
	}
	if err != nil || !hasFence {
		return err
	}
	return AwaitFence(ctx, c, i.ID)
}

// signRelease signs a change that needs no new pack as a release, which the nodes undo like a ship's.
func signRelease(ctx context.Context, c *client.Client, i api.Instance, r Request, change func(*appspec.Spec)) error {
	within := r.ReadyWithin
	if within == 0 && !r.NoRollback {
		within = appspec.MaxReadyWithin // without the pack, its start period is unknown
		err := c.WithStore(ctx, func(s *store.Store) error {
			if root := c.FindRoot(ctx, s, i.Pack); root != nil {
				within = ReadyLimitOf(i, root)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	if r.NoRollback {
		within = 0
	}
	return edit.SignNext(ctx, c, i, edit.Edit{Change: change, Trial: &edit.Trial{Within: within}})
}
