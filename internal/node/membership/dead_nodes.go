package membership

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/boottime"
	"github.com/formthefog/formation/internal/wakeup"
)

const ageInterval = 10 * time.Minute

// AgeDeadNodes reports to the state how long nodes have been dead, until ctx ends. Time asleep
// counts as at most one extra interval, because no node was probed then.
func (s *Own) AgeDeadNodes(ctx context.Context, listDead func() map[stmt.Key]time.Duration) {
	last := boottime.Now()
	for range wakeup.Every(ctx, ageInterval) {
		now := boottime.Now()
		dead := ageingNodes(plan.WorldOf(s.cfg.State.View(), s.cfg.Identity.NodeKey(), listDead()))
		if err := s.cfg.State.Age(dead, min(now-last, 2*ageInterval)); err != nil {
			s.cfg.Logger.Warn("cannot save how long nodes have been dead; a restart would lose that time", "err", err)
		}
		last = now
	}
}

// ageingNodes returns the dead nodes for whose data no replica waits.
func ageingNodes(w plan.World) []stmt.Key {
	if len(w.Dead) == 0 {
		return nil
	}
	awaited := w.AwaitedNodes()
	return slices.DeleteFunc(slices.SortedFunc(maps.Keys(w.Dead), stmt.Key.Compare), func(k stmt.Key) bool { return awaited[k] })
}
