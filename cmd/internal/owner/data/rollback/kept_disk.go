package rollback

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store"
)

// refuseConflicts fails if a guest knows that its data would hide files of an earlier pack. again returns the
// command of this rollback with one more flag. hasCheckpoints means that the data can return too.
func refuseConflicts(ctx context.Context, c *client.Client, i api.Instance, pack string, hasCheckpoints bool, again func(flag string) advice.Text) error {
	if pack == appinfo.ServingPack(i) {
		return nil
	}
	return c.WithStore(ctx, func(s *store.Store) error {
		root := c.FindRoot(ctx, s, pack)
		if root == nil || root.Run.IsEphemeral() {
			return ctx.Err()
		}
		name, paths := ship.FindConflictsWithPack(ctx, c, s, i, appinfo.ServingPack(i), root)
		if len(paths) == 0 {
			return ctx.Err()
		}
		e := usererr.Errorf(api.ExitFailed, "%s: %s; nothing was changed", name, guestwire.DescribeConflicts(paths)).
			Hint("to keep the app's version: %s", again("--keep-disk"))
		if hasCheckpoints {
			e.Hint("or return to the data of that release too: %s", again("--volumes"))
		}
		return e
	})
}

// noteKeptEdits tells that the rollback of a commit takes nothing from the disk that was committed.
func noteKeptEdits(ctx context.Context, name string) {
	progress.Note(ctx, client.KindDisk, "the committed changes leave the pack, but the replica in which they were made keeps them as its data\n"+
		"hint: to start without them and all other files outside volumes, and keep the present disks for a week: {form update %s --recreate}", name)
}
