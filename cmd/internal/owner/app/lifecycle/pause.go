package lifecycle

import (
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
)

// pauseTimeout is ample for a host to save a guest's memory.
const pauseTimeout = 3 * time.Minute

// AwaitPaused waits until the replicas sleep, after this client has signed a pause. It fails if another call ends that
// pause first, and with api.ExitTimeout after three minutes.
func AwaitPaused(ctx context.Context, c *client.Client, i api.Instance) error {
	signed := c.KnownSpec(i.ID).Generation
	_, err := await.Until(ctx, c, i.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		live := slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool { return r.Live == "dead" })
		lags := func(r api.Replica) bool { return r.Generation < i.Generation && r.Undone == "" || !r.Asleep }
		switch {
		case i.Desired.Phase == string(appspec.PhaseStopped):
			return true, nil
		case i.Generation >= signed && !i.Spec.Paused:
			return false, usererr.Errorf(api.ExitFailed, "%s is not paused, because another call has resumed it", i.Name)
		case len(live) > 0 && !slices.ContainsFunc(live, lags):
			return true, nil
		case w.Passed(w.Begun, pauseTimeout):
			return false, usererr.Errorf(api.ExitTimeout, "%s is not paused yet; its node may be old, down or full", i.Name).Hint("to see why: {form events %s}", i.Name)
		}
		return false, nil
	})
	return err
}
