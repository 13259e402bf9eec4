package await

import (
	"context"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/status"
	"github.com/formthefog/formation/internal/protocol/api"
)

// Status waits until none of the instances in list, from status.FindByRefOrPack, is pending. It
// returns their latest states.
func Status(ctx context.Context, c *client.Client, arg string, list []api.Instance) ([]api.Instance, error) {
	report := NewReporter(ctx, c, "waiting")
	defer report.Done()
	only := list[0].ID
	if _, err := cid.Decode(arg); err == nil {
		only = ""
	}
	err := c.Watch(ctx, only, func(w *client.Waiting) (bool, error) {
		var err error
		if list, err = status.FindByRefOrPack(ctx, c, arg); err != nil {
			return false, err
		}
		decided := true
		for _, i := range list {
			decided = decided && i.Status != api.StatusPending && !w.MayBeMended(i)
			report.reportCheck(ctx, i, decided && len(list) == 1)
		}
		return decided, nil
	})
	return list, err
}
