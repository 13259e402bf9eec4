package membership

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// CountOtherNodes counts the nodes except self, which may not have published its record yet.
func CountOtherNodes(v *crdt.View, self stmt.Key) int {
	n := len(v.Nodes())
	if _, there := v.Node(self); there {
		n--
	}
	return n
}

// RevokedInvites returns the keys of the invites that admit nobody any more.
func RevokedInvites(s *statesync.Replica) map[stmt.Key]bool {
	out := map[stmt.Key]bool{}
	for _, i := range s.Invites() {
		if i.Ended || len(i.Stopped) > 0 {
			out[i.Invite] = true
		}
	}
	return out
}

// NodesBelowFloor returns the nodes that may enforce no budgets. It ignores public members, who can say anything.
func NodesBelowFloor(v *crdt.View) (keys []stmt.Key) {
	for _, n := range v.Nodes() {
		if v.Budget(n.Key) == 0 && nodelabel.IsBelowFloor(n.Labels) {
			keys = append(keys, n.Key)
		}
	}
	return keys
}

// RaiseBudgetHint tells how a member with this budget gets twice as much.
func RaiseBudgetHint(member stmt.Key, budget uint64) string {
	return fmt.Sprintf("the holder of the root key can raise the budget: form member quota %s --max-state %dK", member, min(2*budget, rootkey.MaxBudget)>>10)
}

// SummariseKeys names at most three keys and counts the rest.
func SummariseKeys(keys []stmt.Key, show func(stmt.Key) string) string {
	words := lists.Map(keys[:min(len(keys), 3)], show)
	if n := len(keys) - len(words); n > 0 {
		words = append(words, fmt.Sprintf("%d more", n))
	}
	return strings.Join(words, ", ")
}

const ageInterval = 10 * time.Minute

// AgeDeadNodes reports to the state how long nodes have been dead, until ctx ends. Time asleep
// counts as at most one extra interval, because no node was probed then.
func (s *Own) AgeDeadNodes(ctx context.Context, listDead func() map[stmt.Key]time.Duration) {
	last := boottime.Now()
	for range wakeup.Every(ctx, ageInterval) {
		now := boottime.Now()
		dead := ageingNodes(world.Of(s.cfg.State.View(), s.cfg.Identity.NodeKey(), listDead()))
		if err := s.cfg.State.Age(dead, min(now-last, 2*ageInterval)); err != nil {
			s.cfg.Logger.Warn("cannot save how long nodes have been dead; a restart would lose that time", "err", err)
		}
		last = now
	}
}

// ageingNodes returns the dead nodes for whose data no replica waits.
func ageingNodes(w world.World) []stmt.Key {
	if len(w.Dead) == 0 {
		return nil
	}
	awaited := w.AwaitedNodes()
	return slices.DeleteFunc(slices.SortedFunc(maps.Keys(w.Dead), stmt.Key.Compare), func(k stmt.Key) bool { return awaited[k] })
}
