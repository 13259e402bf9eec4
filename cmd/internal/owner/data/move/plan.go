package move

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
)

// Plan tells what Run would do with the replica's data, and refuses what Run would refuse. It changes nothing.
func Plan(ctx context.Context, c *client.Client, r Request) error {
	slot, err := chooseSlot(c, r.Instance, r.Replica, "move")
	if err != nil {
		return err
	}
	from, _, err := checkMove(ctx, c, r.Instance, slot, r.To)
	if err == nil {
		describeMove(ctx, c, r.Instance, slot, from)
	}
	return err
}

func describeMove(ctx context.Context, c *client.Client, i api.Instance, slot int, from stmt.Key) {
	if i.HasCopies() {
		progress.Note(ctx, client.KindCopies, "%s/%d leaves %s with all its data, and keeps its memory if it can", i.Name, slot, c.NodeName(ctx, from))
		return
	}
	progress.Note(ctx, client.KindCopies, "%s/%d has no data and no copies, so it starts afresh; its present disk is set aside", i.Name, slot)
}
