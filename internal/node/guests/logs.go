package guests

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/protocol/api"
)

// Logs returns the entrypoint's output of one replica, or of those that have left this node.
func (g Service) Logs(ctx context.Context, instance string, o api.LogOptions) (iter.Seq2[api.LogLine, error], error) {
	ask := fogvm.LogOptions{Tail: o.Tail, Follow: o.Follow, Since: o.Since, Pack: o.Pack}
	logs := map[string]iter.Seq2[fogvm.LogLine, error]{}
	var err error
	if id := plan.VMID(instance, o.Slot); o.Left {
		logs, err = g.vms.LeftLogs(ctx, ask)
	} else {
		logs[id], err = g.vms.LogLines(ctx, id, ask)
	}
	if errors.Is(err, fogvm.ErrNotFound) {
		return nil, api.Problemf(api.ExitNotFound, "%v", err)
	}
	return func(yield func(api.LogLine, error) bool) {
		for _, id := range slices.Sorted(maps.Keys(logs)) {
			slot, ours := SlotOf(id, instance)
			if !ours {
				continue
			}
			for l, err := range logs[id] {
				if !yield(api.LogLine{Slot: slot, Text: l.Text, Time: l.Time}, err) {
					return
				}
			}
		}
	}, err
}
