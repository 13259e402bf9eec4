package rollback

import (
	"context"
	"slices"
	"strconv"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/lists"
)

// refuseSeveralTries fails if the volumes would return to the last of several checkpoints that failed releases have made
// of one pack's data. An earlier try may have damaged that data, and the app may have written since the first, so only
// the owner can choose. chosen has those last checkpoints, by slot.
func refuseSeveralTries(ctx context.Context, c *client.Client, st *edit.State, chosen map[int]client.NodeDisk, all []client.NodeDisk) error {
	if err := edit.LoadHistory(ctx, c, st); err != nil {
		return err
	}
	i := st.Instance
	var refusal *usererr.Error
	for _, r := range i.Replicas {
		last, exists := chosen[r.Slot]
		tries := listTries(st.History, last, all)
		if !exists || len(tries) < 2 {
			continue
		}
		if refusal == nil {
			refusal = usererr.Errorf(api.ExitFailed, "several releases of %s have failed in a row, and each may have changed its data; nothing was changed", i.Name)
		}
		replica := i.Name
		if len(i.Replicas) > 1 {
			replica += "/" + strconv.Itoa(r.Slot)
		}
		refusal.Hint("to return to the data from before the first, at %s: {form checkpoint restore %s %s}", phrase.Time(tries[0].Since), replica, tries[0].Name)
		refusal.Hint("or from before the last, at %s: {form checkpoint restore %s %s}", phrase.Time(last.Since), replica, last.Name)
	}
	if refusal == nil {
		return nil
	}
	if st.Serving.IsFallback {
		refusal.Hint("then keep the release that serves: {form rollback %s}", i.Name)
	}
	return refusal
}

// listTries returns, oldest first, the checkpoints that the pack of last has left since its release began. A further try
// of the same release has no record, so the checkpoints tell how many there were.
func listTries(h release.History, last client.NodeDisk, all []client.NodeDisk) []client.NodeDisk {
	began := len(h) - 2
	for began >= 0 && (h.HasFailed(began) || h[began].Spec.Pack != last.Pack) {
		began--
	}
	if began < 0 || h[began].Time.IsZero() {
		return nil
	}
	tries := lists.Filter(all, func(d client.NodeDisk) bool {
		isAlike := d.State == api.DiskCheckpoint && d.BeforeRelease && d.Slot == last.Slot && d.Node == last.Node && d.Pack == last.Pack
		return isAlike && appinfo.CompareTimes(d.Since, &h[began].Time) >= 0
	})
	slices.SortFunc(tries, func(a, b client.NodeDisk) int { return appinfo.CompareTimes(a.Since, b.Since) })
	return tries
}
