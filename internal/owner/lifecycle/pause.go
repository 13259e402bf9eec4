package lifecycle

import (
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/owner/await"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

// pauseTimeout is ample for a host to save or load a guest's memory.
const pauseTimeout = 3 * time.Minute

// Pause puts an instance's replicas to sleep, busy or not, and waits for that. Their connections break, and they refuse
// requests until Resume or Start.
func Pause(ctx context.Context, c *client.Client, i api.Instance) error {
	if i.Confidential || i.Spec.Partition == crdt.PartitionFence {
		return usererr.Errorf(api.ExitUsage, "%s cannot be paused, because it is confidential or has PARTITION fence", i.Name)
	}
	return setPaused(ctx, c, i, true)
}

// Resume ends a Pause, and waits until the replicas are awake.
func Resume(ctx context.Context, c *client.Client, i api.Instance) error {
	return setPaused(ctx, c, i, false)
}

func setPaused(ctx context.Context, c *client.Client, i api.Instance, paused bool) error {
	if err := edit.Spec(ctx, c, i, func(s *crdt.Spec) { s.Paused = paused }); err != nil {
		return err
	}
	return AwaitPaused(ctx, c, i, paused)
}

// AwaitPaused waits until the replicas follow a pause, or its end, that this client has signed.
func AwaitPaused(ctx context.Context, c *client.Client, i api.Instance, paused bool) error {
	began, signed, done := time.Now(), c.KnownSpec(i.ID).Generation, "resumed"
	if paused {
		done = "paused"
	}
	_, err := await.Until(ctx, c, i.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		live := slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool { return r.Live == "dead" })
		lags := func(r api.Replica) bool {
			return r.Generation < i.Generation && r.Undone == "" || r.Asleep != paused && (paused || i.Spec.Sleep == 0)
		}
		switch {
		case i.Generation >= signed && i.Spec.Paused != paused && i.Desired.Phase != string(crdt.PhaseStopped):
			return false, usererr.Errorf(api.ExitFailed, "%s is not %s, because another call has undone that", i.Name, done)
		case i.Desired.Phase == string(crdt.PhaseStopped), len(live) > 0 && !slices.ContainsFunc(live, lags):
			return true, nil
		case w.Passed(began, pauseTimeout), !paused && i.HasCode(codes.ChangeRefused):
			return false, usererr.Errorf(api.ExitTimeout, "%s is not %s yet; its node may be old, down or full", i.Name, done).Hint("to see why: {form events %s}", i.Name)
		}
		return false, nil
	})
	return err
}
