package keyholder

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/confidential/custody"
)

// A guest refuses an old or empty disk only if it learns of a later mark, and a node can withhold marks.

// countVoters returns how many of an instance's voters have reported, and whether a guest can rely on their marks.
func countVoters(s appspec.Spec, reports map[stmt.Key]api.KeyRequests) (n int, isEnough bool) {
	replied := slices.DeleteFunc(slices.Clone(s.Voters), func(k stmt.Key) bool { _, has := reports[k]; return !has })
	return len(replied), !s.HasCopies() || len(s.Voters) == 0 || 2*len(replied) > len(s.Voters)
}

// AcceptAnyDisk lets this Client answer the guests of some slots without the voters, because the owner has given up
// the later data.
func AcceptAnyDisk(c *client.Client, id string, slots ...int) {
	h := holderOf(c, id)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.accepted = append(h.accepted, slots...)
}

// needsVoters reports whether the answer to a guest must wait for a majority of the voters.
func (h *keyHolder) needsVoters(l custody.Launch) bool {
	return len(h.accepted) == 0 || !l.IsKeeper() && !slices.Contains(h.accepted, l.Slot)
}

// MayFill reports whether the caller could sign that a further slot of an instance has data.
func MayFill(c *client.Client, i api.Instance) bool {
	s := c.KnownSpec(i.ID)
	if s.Grant == nil || !appinfo.SpecHasVolumes(s) || !c.IsOwn(s.Owner) || !c.HasKeyAtHand() {
		return false
	}
	limited, err := c.HasLimitedKey()
	return err == nil && !limited && slices.ContainsFunc(appinfo.SlotsOf(&s), func(slot int) bool { return !s.Grant.Slot(slot).Filled })
}

// RequireMarkedData signs that the volumes of which a node has a mark are never empty again. It restarts nothing.
// Call it only if MayFill.
func RequireMarkedData(ctx context.Context, c *client.Client, i api.Instance, reports map[stmt.Key]api.KeyRequests) (isSigned bool, err error) {
	owner, err := c.Owner()
	var v *crdt.View
	if err == nil {
		v, err = c.LoadSpecs(ctx, owner)
	}
	if err == nil {
		var marks []custody.Mark
		for _, r := range reports {
			for _, raw := range r.News.Marks {
				if m, err := custody.ReadMark(v, raw); err == nil {
					marks = append(marks, m)
				}
			}
		}
		if s, _ := v.Instance(i.ID); !grant.RequireMarkedData(&s, marks) {
			return false, nil
		}
		err = edit.Spec(ctx, c, i, func(s *appspec.Spec) { isSigned = grant.RequireMarkedData(s, marks) })
	}
	if err != nil && ctx.Err() == nil {
		return false, usererr.Errorf(client.ExitCode(err),
			"%s runs, but form could not sign that it has data, so its hosts could still start it with empty volumes: %w", i.Name, err).
			Hint("to sign that: {form secret sync %s}", i.Name)
	}
	return isSigned && err == nil, err
}

// SlotsRefusingDisks returns the slots whose disks an owner may want to accept: slot, or with a negative one those
// whose replicas refuse their disks.
func SlotsRefusingDisks(i api.Instance, slot int) (slots []int, err error) {
	switch {
	case !i.Confidential:
		return nil, usererr.Errorf(api.ExitUsage, "--accept-disk applies only to confidential instances, and %s is ordinary", i.Name)
	case slot >= i.Desired.Replicas:
		return nil, usererr.Errorf(api.ExitNotFound, "%s has no replica %d; its number of replicas is %d", i.Name, slot, i.Desired.Replicas)
	case slot >= 0:
		return []int{slot}, nil
	}
	for _, r := range i.Replicas {
		if refusesDisk(r) && !slices.Contains(slots, r.Slot) {
			slots = append(slots, r.Slot)
		}
	}
	if len(slots) == 0 {
		return nil, usererr.Errorf(api.ExitFailed, "no replica of %s refuses its disk; nothing was changed", i.Name).
			Hint("to allow an older disk at a replica's next start, add --replica N")
	}
	return slots, nil
}

// AcceptDisks lets the guests of some slots use the disks that their hosts give them next, even older or empty ones.
func AcceptDisks(ctx context.Context, c *client.Client, i api.Instance, slots []int) error {
	AcceptAnyDisk(c, i.ID, slots...)
	return edit.Spec(ctx, c, i, func(s *appspec.Spec) { grant.AllowEmpty(s, slots...) })
}
