package await

import (
	"cmp"
	"context"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
)

// DefaultPatience is the least Release.Patience of FinishRelease.
const DefaultPatience = 10 * time.Minute

// FinishRelease follows a signed ship or rollback. With wait, it succeeds once the release serves. Otherwise it only
// warns of replicas that no node can run. A stopped instance runs nothing, so its release counts as done.
func FinishRelease(ctx context.Context, c *client.Client, inst string, want Release, wait bool) error {
	i, err := c.API().Instance(ctx, inst)
	switch {
	case err != nil:
		return err
	case i.Desired.Phase == string(appspec.PhaseStopped) && (i.Expired || want.Shipped == nil || want.Shipped.After.Phase == appspec.PhaseStopped):
		warnStopped(ctx, i)
		return nil
	case !wait:
		return WarnShortage(ctx, c, inst)
	}
	want.Patience = patienceFor(i)
	if want.Shipped != nil {
		want.Patience = cmp.Or(want.Shipped.ReadyWithin, want.Patience+want.Shipped.StartPeriod)
	}
	return Ready(ctx, c, inst, want)
}

func patienceFor(i api.Instance) time.Duration { return max(DefaultPatience, appinfo.ReadyLimit(i)) }

// startWatch implements Release.Patience.
type startWatch struct {
	limit time.Duration
	since map[int]time.Time // by slot: when the VM was first seen running but not ready
}

func newStartWatch(ctx context.Context, limit time.Duration) *startWatch {
	if _, hasDeadline := ctx.Deadline(); hasDeadline {
		limit = 0
	}
	return &startWatch{limit: limit}
}

// check fails once a VM has been starting for too long. A node ends a trial by itself, so those VMs do not count.
func (s *startWatch) check(w *client.Waiting, i api.Instance) error {
	if s.limit == 0 || appinfo.IsOnTrial(i) {
		s.since = nil
		return nil
	}
	starting := map[int]time.Time{}
	for _, r := range i.Replicas {
		if r.Ready || r.StartedAt == nil || !appinfo.HoldsSlot(r) {
			continue
		}
		starting[r.Slot] = cmp.Or(s.since[r.Slot], time.Now())
		if w.Passed(starting[r.Slot], s.limit) {
			return usererr.Errorf(api.ExitTimeout, "%s is not ready after %s, and its nodes keep trying: %s", i.Name, s.limit, i.Reason).
				Hint("to see its output: {form logs %s}", i.Name).Hint("to wait longer: {form wait %s}", i.Name)
		}
	}
	s.since = starting
	return nil
}
