package guests

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// reasonTimeout limits the wait for the guests' reasons, which are only a part of a command's output.
const reasonTimeout = 5 * time.Second

// WithReasons is client.Client.WithDetails that also asks the guests of a confidential instance, whose hosts know only codes.
func WithReasons(ctx context.Context, c *client.Client, i api.Instance) api.Instance {
	if i = c.WithDetails(ctx, i); c.KnownGrant(i.ID) == nil || !c.IsOwn(i.Owner) || !c.HasKeyAtHand() {
		return i
	}
	ctx, cancel := context.WithTimeout(ctx, reasonTimeout)
	defer cancel()
	spec, err := c.VerifiedSpec(ctx, i.ID)
	if err != nil {
		return i
	}
	reasons := make([]string, len(i.Replicas))
	var asking sync.WaitGroup
	for n, r := range i.Replicas[:min(len(i.Replicas), appspec.MaxReplicas)] {
		if !r.Ready && r.Live != "dead" && r.Code != codes.AwaitsKey && r.Code != codes.Held && appinfo.ReplicaRank(r) < appinfo.NotRunning {
			asking.Go(func() {
				status, err := c.GuestStatus(ctx, spec, r)
				reasons[n] = guestwire.ClipReason(status.Reason)
				if err != nil {
					c.Logger().Debug("a guest gives no reason", "slot", r.Slot, "err", err)
				}
			})
		}
	}
	asking.Wait()
	i.Replicas = slices.Clone(i.Replicas)
	isTold := false
	for n, reason := range reasons {
		if reason == "" || reason == i.Replicas[n].Reason {
			continue
		}
		if i.Replicas[n].Reason = reason; !isTold && i.Reason != "" {
			i.Reason, isTold = fmt.Sprintf("%s; replica %d reports: %s", i.Reason, i.Replicas[n].Slot, reason), true
		}
	}
	return i
}

// knownCrashes has the results of askForCrash, by instance ID and pack.
type knownCrashes struct{ sync.Map }

// RecallCrash is askForCrash with a memory for each pack. Only a guest knows how its app has ended, and an undo ends
// that guest. So every wait for a release calls it.
func RecallCrash(ctx context.Context, c *client.Client, i api.Instance) string {
	crashes, release := client.State[knownCrashes](c), [2]string{i.ID, i.Pack}
	if crash, has := crashes.Load(release); has {
		return crash.(string)
	}
	crash := askForCrash(ctx, c, i)
	if crash != "" {
		crashes.Store(release, crash)
	}
	return crash
}

// askForCrash returns how the app of a confidential release has ended in one of its replicas, or "".
func askForCrash(ctx context.Context, c *client.Client, i api.Instance) string {
	isCrash := func(code codes.Code) bool { return code == codes.Exited || code == codes.Killed }
	n := slices.IndexFunc(i.Replicas, func(r api.Replica) bool {
		return r.Pack == i.Pack && r.Live != "dead" && r.Undone == "" && isCrash(r.Code)
	})
	if n < 0 || c.KnownGrant(i.ID) == nil || !c.IsOwn(i.Owner) || !c.HasKeyAtHand() {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, reasonTimeout)
	defer cancel()
	spec, err := c.VerifiedSpec(ctx, i.ID)
	var status guestwire.Status
	if err == nil {
		status, err = c.GuestStatus(ctx, spec, i.Replicas[n])
	}
	if err != nil || !isCrash(status.Why.Code) {
		c.Logger().Debug("a guest reports no crash", "slot", i.Replicas[n].Slot, "err", err)
		return ""
	}
	return fmt.Sprintf("replica %d reported: %s", i.Replicas[n].Slot, guestwire.ClipReason(status.Reason))
}

// WithHostKeys gives the replicas of a confidential instance their true SSH host keys, in place of those in the
// claims. The owner derives them, and a limited key asks the guests.
func WithHostKeys(ctx context.Context, c *client.Client, i api.Instance) (api.Instance, error) {
	spec, err := c.VerifiedSpec(ctx, i.ID)
	if err != nil || !spec.IsConfidential() {
		return i, err
	}
	key, err := c.Key()
	if err = cmp.Or(err, c.RefuseLocked(ctx, i.ID)); err != nil {
		return i, err
	}
	i.Replicas = slices.Clone(i.Replicas)
	var failure error
	for n, r := range i.Replicas {
		i.Replicas[n].SSHHostKey = nil
		if stmt.KeyOf(key) == spec.Owner {
			i.Replicas[n].SSHHostKey = new(guestwire.HostKeySeed(instancekey.Derive(key, spec.ID).HostKeySeed(r.Slot)).Public())
		} else if r.Live != "dead" && appinfo.ReplicaRank(r) < appinfo.NotRunning {
			status, err := c.GuestStatus(ctx, spec, r)
			failure = cmp.Or(failure, err)
			if err == nil {
				i.Replicas[n].SSHHostKey = &status.SSHHostKey
			}
		}
	}
	if slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.SSHHostKey != nil }) {
		return i, nil
	}
	return i, failure
}
