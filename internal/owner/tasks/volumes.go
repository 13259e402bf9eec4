package tasks

import (
	"context"
	"strings"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/owner/appinfo"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/guests"
	"github.com/formthefog/formation/internal/owner/ship"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/store"
)

// noteNoVolumes says that a task does not see its instance's volumes. Otherwise a migration would
// seem to succeed on a folder that is thrown away.
func noteNoVolumes(ctx context.Context, c *client.Client, r Request) {
	i := r.Instance
	if i.Spec.Labels[plan.VolumesLabel] != plan.VolumesKept {
		return
	}
	paths := ""
	err := c.WithStore(ctx, func(s *store.Store) error {
		root, err := guests.ReadService(ctx, c, s, i)
		if root == nil {
			return err
		}
		list := appinfo.MissingFrom(ship.PathsOf(root.Run.Volumes), root.Run.Data.Hidden)
		for _, v := range root.Run.Data.Views {
			list = append(list, v.Path)
		}
		if len(list) > 0 {
			paths = " (" + strings.Join(list, ", ") + ")"
		}
		return err
	})
	if err != nil {
		c.Logger().Debug("cannot name the volumes", "instance", i.ID, "err", err)
	}
	var flags []string
	if r.Command.TTY {
		flags = []string{"-it"}
	}
	progress.Note(ctx, KindTask, "the task does not see the volumes of %s%s, and whatever it writes there is discarded\nhint: to work on the real data: {form exec %s %[1]s -- %[4]s}",
		i.Name, paths, flags, r.Command.Argv)
}
